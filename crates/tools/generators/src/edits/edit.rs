//! The edits that a user makes to a project.

use crate::edits::project::{Fault, Project, Role, STOCK_TAGS, Service};
use crate::edits::world::Setting;
use stdx::Rng;

const NAMES: [&str; 7] = ["admin", "api", "db", "my_db", "shop", "web", "www"];
const VOLUMES: [&str; 3] = ["data", "files", "state"];
const NETWORKS: [&[&str]; 4] = [&[], &["front"], &["back"], &["back", "front"]];
const SERVICES_MAX: usize = 4;
const FAULTS: [Fault; 10] = [
    Fault::Crashes,
    Fault::ListensAndCrashes,
    Fault::NeverListens,
    Fault::Unhealthy,
    Fault::MissingProgram,
    Fault::MissingImage,
    Fault::BuildFails,
    Fault::FitsOnNoNode,
    Fault::InvalidFile,
    Fault::PortTaken,
];

pub(crate) struct Editor {
    pub(crate) rng: Rng,
    pub(crate) setting: Setting,
    /// Each ID, version and value is new.
    pub(crate) counter: u32,
}

impl Editor {
    pub(crate) fn next(&mut self) -> u32 {
        self.counter += 1;
        self.counter
    }

    pub(crate) fn pick<T>(&mut self, items: impl IntoIterator<Item = T>) -> Option<T> {
        let mut items = Vec::from_iter(items);
        if items.is_empty() { None } else { Some(items.swap_remove(self.rng.below(items.len() as u64) as usize)) }
    }

    fn server(&mut self, project: &Project) -> Option<String> {
        self.pick(project.services.iter().filter(|(_, one)| one.role == Role::Server).map(|(name, _)| name.clone()))
    }

    fn free_name(&mut self, project: &Project) -> Option<String> {
        self.pick(NAMES.map(String::from).into_iter().filter(|name| !project.services.contains_key(name)))
    }

    /// The two projects have different ports.
    fn free_port(&mut self, project: &Project) -> Option<u16> {
        let first = if project.name == "shop" { 8101 } else { 8201 };
        self.pick((first..first + 3).filter(|port| project.services.values().all(|one| one.published != Some(*port))))
    }

    pub(crate) fn first_project(&mut self, name: &'static str) -> Project {
        let is_staging = name == "blog" && !self.setting.is_docker;
        let mut project = Project { name, services: Default::default(), hosts: Default::default(), is_staging };
        let web = Service { published: self.free_port(&project), ..Service::new(self.next(), Role::Server) };
        project.hosts.insert(format!("{name}.test"), web.id);
        project.services.insert("web".into(), web);
        let volume = self.pick([None, Some("data".to_string())]).flatten();
        let db = Service {
            published: self.free_port(&project),
            volume,
            stock_tag: Some("1"),
            ..Service::new(self.next(), Role::Server)
        };
        project.services.insert("db".into(), db);
        project
    }

    fn change_services(&mut self, project: &mut Project) -> Option<String> {
        let n_servers = project.services.values().filter(|one| one.role == Role::Server).count();
        let old = self.pick(project.services.keys().cloned())?;
        match self.rng.below(4) {
            0 if n_servers > 1 || project.services[&old].role != Role::Server => {
                let id = project.services.remove(&old)?.id;
                project.hosts.retain(|_, target| *target != id);
                Some(format!("remove {old}"))
            }
            1 => {
                let (new, service) = (self.free_name(project)?, project.services.remove(&old)?);
                project.services.insert(new.clone(), service);
                Some(format!("rename {old} to {new}"))
            }
            _ if project.services.len() < SERVICES_MAX => {
                let roles = [Role::Server, Role::Server, Role::Worker, Role::Migration, Role::Script, Role::Task];
                let name = self.free_name(project)?;
                // `docker compose up --wait` fails if a container exits that nothing waits for.
                let role = self.pick(roles.into_iter().take(if self.setting.is_docker { 4 } else { roles.len() }))?;
                let published = if role == Role::Server { self.free_port(project) } else { None };
                project.services.insert(name.clone(), Service { published, ..Service::new(self.next(), role) });
                Some(format!("add the {role:?} {name}"))
            }
            _ => None,
        }
    }

    fn change_entrances(&mut self, project: &mut Project) -> Option<String> {
        let name = self.server(project)?;
        let host = self.pick(["", "www.", "new."].map(|prefix| format!("{prefix}{}.test", project.name)))?;
        match self.rng.below(6) {
            0 | 1 => {
                project.hosts.insert(host.clone(), project.services[&name].id);
                Some(format!("lead {host} to {name}"))
            }
            2 => project.hosts.remove(&host).map(|_| format!("drop {host}")),
            3 => {
                let port = if self.rng.chance(1, 4) { None } else { self.free_port(project) };
                project.services.get_mut(&name)?.published = port;
                Some(format!("publish {name} at {port:?}"))
            }
            4 => {
                let other = self.server(project).filter(|other| *other != name)?;
                let ports = [&other, &name].map(|one| project.services[one].published);
                [&name, &other]
                    .into_iter()
                    .zip(ports)
                    .for_each(|(one, port)| project.services.get_mut(one).expect("it exists").published = port);
                Some(format!("swap the ports of {name} and {other}"))
            }
            _ => {
                let service = project.services.get_mut(&name)?;
                service.port ^= 1;
                Some(format!("let {name} listen on {}", service.port))
            }
        }
    }

    fn change_settings(&mut self, project: &mut Project) -> Option<String> {
        let (name, fresh) = (self.server(project)?, self.next());
        let volume = self.pick(
            VOLUMES
                .map(String::from)
                .into_iter()
                .filter(|one| project.services.values().all(|other| other.volume.as_ref() != Some(one))),
        );
        let id = project.services[&name].id;
        let earlier = self.pick(
            project.services.values().filter(|other| other.role == Role::Server && other.id > id).map(|other| other.id),
        );
        let service = project.services.get_mut(&name)?;
        let what = match self.rng.below(10) {
            8 | 9 => {
                service.is_shared = self.rng.chance(3, 4);
                service.volume = service.volume.take().or(volume);
                format!("the volume {:?}, shared: {}", service.volume, service.is_shared)
            }
            0 => {
                service.volume = if volume.is_some() && self.rng.chance(2, 3) { volume } else { None };
                format!("the volume {:?}", service.volume)
            }
            1 | 2 => {
                service.mounted = self.pick([None, Some((fresh, false)), Some((fresh, false)), Some((fresh, true))])?;
                format!("the mounted files {:?}", service.mounted)
            }
            3 => {
                service.networks = self.pick(NETWORKS)?.iter().copied().collect();
                format!("the networks {:?}", service.networks)
            }
            4 => {
                service.stock_tag = self.pick([None, Some(STOCK_TAGS[0]), Some(STOCK_TAGS[1])])?;
                format!("the tag {:?}", service.stock_tag)
            }
            5 => {
                service.argument = if service.argument == "a" { "b" } else { "a" };
                "another command".into()
            }
            6 => {
                service.has_health_check ^= true;
                format!("a health check: {}", service.has_health_check)
            }
            _ => {
                service.depends_on = earlier;
                format!("the dependency {earlier:?}")
            }
        };
        Some(format!("give {name} {what}"))
    }

    fn change_code(&mut self, project: &mut Project) -> Option<String> {
        let (name, fresh) = (self.pick(project.services.keys().cloned())?, self.next());
        let service = project.services.get_mut(&name)?;
        let (field, what) = match self.rng.below(if self.setting.is_docker { 2 } else { 3 }) {
            0 => (&mut service.version, "source"),
            1 => (&mut service.variable, "variable"),
            _ => (service.stored.insert(0), "stored variable"),
        };
        *field = fresh;
        Some(format!("change the {what} of {name}"))
    }

    /// Returns its description.
    pub(crate) fn edit(&mut self, project: &mut Project) -> String {
        loop {
            let described = match self.rng.below(8) {
                0 | 1 => self.change_services(project),
                2 | 3 => self.change_entrances(project),
                4..=6 => self.change_settings(project),
                _ => self.change_code(project),
            };
            if let Some(description) = described {
                return description;
            }
        }
    }

    pub(crate) fn add_fault(&mut self, project: &mut Project) -> String {
        loop {
            let name = self.pick(project.services.keys().cloned()).expect("a project has a service");
            let fault = self.pick(FAULTS).expect("there are faults");
            let service = project.services.get_mut(&name).expect("it was picked");
            let applies = match fault {
                Fault::ListensAndCrashes | Fault::NeverListens | Fault::Unhealthy => service.role == Role::Server,
                Fault::PortTaken => service.role == Role::Server && !self.setting.has_pool && !self.setting.is_docker,
                Fault::BuildFails => service.stock_tag.is_none(),
                // A task runs only later.
                Fault::Crashes | Fault::MissingProgram | Fault::FitsOnNoNode if service.role == Role::Task => false,
                Fault::FitsOnNoNode => !self.setting.is_docker,
                _ => true,
            };
            if applies {
                service.fault = Some(fault);
                return format!("break {name}: {fault:?}");
            }
        }
    }
}
