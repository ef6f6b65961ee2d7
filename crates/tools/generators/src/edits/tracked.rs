//! What is known of a project, and what each deploy must leave of it.

use crate::edits::project::{Entrance, Project, Role, Service};
use crate::edits::world::{Setting, World};
use std::collections::{BTreeMap, BTreeSet};

pub(super) type Pages = BTreeMap<Entrance, Option<String>>;

/// What is known of one project.
pub(super) struct Tracked {
    pub(super) files: Project,
    /// Each version that was deployed, with the current one last.
    pub(super) deployed: Vec<Project>,
    /// The service that each host leads to in the cluster.
    pub(super) hosts: BTreeMap<String, String>,
    /// The version of each tag.
    pub(super) stock: BTreeMap<&'static str, u32>,
    /// The token in each named volume, and in the anonymous volume of each service.
    pub(super) tokens: BTreeMap<String, String>,
    /// The names for which the cluster can have a stored variable.
    pub(super) with_variable: BTreeSet<String>,
    /// A service whose broken version has run on its volume, and stays.
    pub(super) is_damaged: bool,
}

macro_rules! require {
    ($condition:expr, $($message:tt)*) => {
        if !$condition {
            return Err(format!($($message)*));
        }
    };
}

pub(super) use require;

fn split(page: &str) -> (&str, &str) {
    page.trim_end_matches('\n').split_once('|').unwrap_or((page, ""))
}

impl Tracked {
    pub(super) fn name(&self) -> &'static str {
        self.files.name
    }

    pub(super) fn pages(&self, world: &mut dyn World, setting: Setting) -> Pages {
        let all =
            self.deployed.last().into_iter().chain([&self.files]).flat_map(|project| project.entrances().into_keys());
        let all =
            BTreeSet::from_iter(all.filter(|entrance| !setting.is_docker || matches!(entrance, Entrance::Port(_))));
        all.into_iter().map(|entrance| (entrance.clone(), world.page(self.name(), &entrance))).collect()
    }

    /// States each rename since the last deploy, unless one of its names belongs to another service. A script cannot
    /// be renamed, so it becomes a new service.
    pub(super) fn state_renames(&mut self) {
        let Some(old) = self.deployed.last() else { return };
        let names = BTreeSet::from_iter(self.files.services.keys().cloned());
        for (name, service) in &mut self.files.services {
            service.renamed_from = match old.by_id(service.id) {
                _ if service.role == Role::Script => None,
                Some((earlier, _)) if !names.contains(earlier) && !old.services.contains_key(name) => {
                    Some(earlier.clone())
                }
                _ => None,
            };
        }
    }

    /// The name that a deployed service has in the files.
    fn present_name<'a>(&'a self, old: &'a str) -> &'a str {
        let mut services = self.files.services.iter();
        services.find(|(_, one)| one.renamed_from.as_deref() == Some(old)).map_or(old, |(name, _)| name)
    }

    /// The deployed service that the cluster takes this one for.
    fn predecessor(&self, name: &str, service: &Service) -> Option<&Service> {
        self.deployed.last()?.services.get(service.renamed_from.as_deref().unwrap_or(name))
    }

    /// Only for the stored variables that change. The others must stay, also through a rename.
    pub(super) fn variable_flags(&mut self) -> Vec<String> {
        let mut flags = Vec::new();
        for (name, service) in &self.files.services {
            let inherits = service.renamed_from.as_ref().is_some_and(|old| self.with_variable.contains(old));
            if service.stored.is_some() || inherits {
                self.with_variable.insert(name.clone());
            }
            let is_kept = !self.is_damaged
                && service.stored.is_some()
                && self.predecessor(name, service).is_some_and(|old| old.stored == service.stored);
            if self.with_variable.contains(name) && !is_kept {
                flags.push(format!(
                    "--env={name}:STORED={}",
                    service.stored.map(|value| value.to_string()).unwrap_or_default()
                ));
            }
        }
        flags
    }

    /// `None` unless one service may replace another. Then whether the deploy must be rejected without `--remove-orphans`.
    pub(super) fn replacement(&self) -> Option<bool> {
        let old = self.deployed.last()?;
        let has_new = self.files.services.iter().any(|(name, service)| self.predecessor(name, service).is_none());
        let left = old.services.iter().filter(|(name, _)| !self.files.services.contains_key(self.present_name(name)));
        let left = Vec::from_iter(left.map(|(_, service)| service));
        let loses = left.iter().any(|service| service.stored.is_some() || service.has_anonymous_volume());
        (self.is_damaged || (has_new && !left.is_empty())).then_some(loses && !self.is_damaged)
    }

    /// The flags for the hosts that change, and whether the deploy must be rejected without them.
    pub(super) fn host_flags(&self) -> (Vec<String>, bool) {
        let mut flags = Vec::new();
        for (entrance, service) in self.files.entrances() {
            if let Entrance::Host(host) = entrance
                && self.hosts.get(&host).is_none_or(|old| self.is_damaged || self.present_name(old) != service)
            {
                flags.push(format!("--host={host}={service}"));
            }
        }
        flags.extend(
            self.hosts
                .keys()
                .filter(|host| !self.files.hosts.contains_key(*host))
                .map(|host| format!("--remove-host={host}")),
        );
        (flags, self.hosts.values().any(|service| !self.files.services.contains_key(self.present_name(service))))
    }

    /// The entrances that lead to a service that need not stop in either version, and have a page now.
    pub(super) fn stateless(&self, before: &Pages) -> Vec<Entrance> {
        if self.is_damaged {
            return Vec::new();
        }
        let Some(old) = self.deployed.last() else { return Vec::new() };
        let (earlier, wanted) = (old.entrances(), self.files.entrances());
        // A volume that another service leaves, or that only one version may share, stops its users.
        let is_exclusive = |volume: &String| {
            let mut all = old.services.values().chain(self.files.services.values());
            all.any(|service| service.volume.as_ref() == Some(volume) && !service.is_shared)
        };
        let stops = |service: &Service| service.stops_first() || service.volume.as_ref().is_some_and(is_exclusive);
        let is_stateless = |name: &&String| {
            [old, &self.files].iter().all(|one| one.services.get(*name).is_none_or(|service| !stops(service)))
        };
        let is_kept = |entrance: &&Entrance| match (earlier.get(entrance), wanted.get(entrance)) {
            // A Service of another name has another address, or waits for the port.
            (Some(a), Some(b)) => {
                (a == b || matches!(entrance, Entrance::Host(_))) && [a, b].into_iter().all(is_stateless)
            }
            _ => false,
        };
        before
            .iter()
            .filter(|(_, page)| page.is_some())
            .map(|(entrance, _)| entrance)
            .filter(is_kept)
            .cloned()
            .collect()
    }

    /// Each stateless service serves its old or its new version.
    pub(super) fn check_seen(&self, seen: &BTreeSet<(Entrance, Option<String>)>, before: &Pages) -> Result<(), String> {
        let wanted = self.files.entrances();
        for (entrance, page) in seen {
            // A host that moves leads to its old service's new version first.
            let old_service =
                self.deployed.last().and_then(|old| self.files.services.get(*old.entrances().get(entrance)?));
            let new_pages = Vec::from_iter(
                [&self.files.services[wanted[entrance]]]
                    .into_iter()
                    .chain(old_service)
                    .map(|one| one.page(&self.stock)),
            );
            let is_new = page.as_deref().is_some_and(|page| new_pages.iter().any(|new| split(page).0 == new));
            require!(
                *page == before[entrance] || is_new,
                "meanwhile, {entrance:?} returned {page:?}, and not {:?} or {new_pages:?}",
                before[entrance]
            );
        }
        Ok(())
    }

    pub(super) fn check_success(&mut self, world: &mut dyn World, setting: Setting) -> Result<(), String> {
        let (name, files) = (self.name(), self.files.clone());
        // Docker gives a service a new anonymous volume once it has been without one.
        let has_anonymous = |key: &str| files.services.get(key).is_some_and(Service::has_anonymous_volume);
        self.tokens = self.tokens.iter().map(|(key, token)| (self.present_name(key).into(), token.clone())).collect();
        self.tokens.retain(|key, _| key.starts_with("volume ") || has_anonymous(key));
        let entrances = files.entrances();
        for (entrance, page) in self.pages(world, setting) {
            let Some(service_name) = entrances.get(&entrance) else {
                require!(page.is_none(), "{entrance:?} was removed, and still returns {page:?}");
                continue;
            };
            let service = &files.services[*service_name];
            let (text, token) = split(page.as_deref().unwrap_or("no page"));
            require!(
                text == service.page(&self.stock),
                "{entrance:?} returns {text:?}, and not {:?}",
                service.page(&self.stock)
            );
            require!(token.is_empty() != service.has_data(), "{service_name} has the token {token:?}");
            if service.has_data() {
                let key = service.volume.as_ref().map_or(service_name.to_string(), |volume| format!("volume {volume}"));
                let known = self.tokens.entry(key.clone()).or_insert(token.into());
                require!(known == token, "the data of {key} is lost");
            }
        }
        for (task, service) in files.services.iter().filter(|(_, one)| one.role == Role::Task) {
            let output = world.run_task(name, task);
            let expected = service.page(&self.stock);
            require!(
                output.lines().any(|line| line == expected),
                "the task {task} prints {output:?}, and not {expected:?}"
            );
        }
        let lasting = files.services.iter().filter(|(_, one)| one.role.keeps_running());
        let expected = BTreeSet::from_iter(lasting.map(|(name, _)| name.replace('_', "-")));
        let running = BTreeSet::from_iter(world.running(name).iter().map(|name| name.replace('_', "-")));
        require!(running == expected, "{running:?} are running, and not {expected:?}");
        let servers = Vec::from_iter(files.services.iter().filter(|(_, one)| one.role == Role::Server));
        for [(from, a), (to, b)] in servers.array_windows().copied() {
            let reaches = world.reaches(name, from, (to, b.port));
            // A published port is open to all networks. Docker opens it only at the host's address.
            let may_reach = a.shares_network(b) || (b.published.is_some() && !setting.is_docker);
            require!(if reaches { may_reach } else { !a.shares_network(b) }, "{from} reaches {to}: {reaches}");
        }
        let hosts = entrances.iter().filter_map(|(entrance, service)| match entrance {
            Entrance::Host(host) => Some((host.clone(), service.to_string())),
            Entrance::Port(_) => None,
        });
        (self.hosts, self.is_damaged) = (hosts.collect(), false);
        self.files.services.values_mut().for_each(|service| service.renamed_from = None);
        self.deployed.push(self.files.clone());
        Ok(())
    }

    /// Whether the cluster runs what the files say.
    pub(super) fn is_settled(&self) -> bool {
        !self.is_damaged && self.deployed.last() == Some(&self.files)
    }

    /// The Jobs of the scripts that a deploy of the files must not start again.
    pub(super) fn finished_scripts(&self) -> Vec<String> {
        let is_done =
            |(name, one): &(&String, &Service)| one.role == Role::Script && self.predecessor(name, one) == Some(one);
        let scripts = self.files.services.iter().filter(is_done);
        scripts.map(|(name, _)| format!("Job {}/{}", self.name(), name.replace('_', "-"))).collect()
    }

    /// No service reaches an unpublished port of the other project.
    pub(super) fn check_isolation(&self, other: &Tracked, world: &mut dyn World) -> Result<(), String> {
        let servers = |one: &'_ Tracked| {
            let all = one.deployed.last().into_iter().flat_map(|project| project.services.clone());
            Vec::from_iter(all.filter(|(_, service)| service.role == Role::Server))
        };
        let hidden = servers(self).into_iter().find(|(_, service)| service.published.is_none());
        let (Some((from, _)), Some((to, service))) = (servers(other).pop(), hidden) else { return Ok(()) };
        let reaches = world.reaches_project(other.name(), &from, self.name(), (&to, service.port));
        require!(!reaches, "{from} of {} reaches {to} of {}", other.name(), self.name());
        Ok(())
    }

    /// Only a service whose new version may have run on its volume serves anything else, and the command names it.
    pub(super) fn check_failure(
        &mut self,
        world: &mut dyn World,
        setting: Setting,
        before: &Pages,
        output: &str,
    ) -> Result<(), String> {
        let old = self.deployed.last().expect("the first deploy works");
        let is_held = output.contains("has already run on its volume");
        for (entrance, page) in self.pages(world, setting) {
            let has_data = old.entrances().get(&entrance).is_some_and(|name| old.services[*name].has_data());
            let was_stopped = before[&entrance].is_none() && old.entrances().contains_key(&entrance);
            require!(
                page == before[&entrance] || (has_data && (is_held || self.is_damaged)) || was_stopped,
                "{entrance:?} returns {page:?}, and not {:?} as before",
                before[&entrance]
            );
        }
        self.is_damaged |= is_held;
        // The cluster can now have either name. A later file would have to state the one that it has.
        let is_renamed =
            |name: &String| self.files.services.values().any(|one| one.renamed_from.as_ref() == Some(name));
        self.tokens.retain(|key, _| !(is_held && is_renamed(key)));
        Ok(())
    }
}
