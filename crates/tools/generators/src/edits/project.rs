//! A project, its files, and the page that each of its servers has.

use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

/// The tags of the image that a project names and does not build. It has a `VOLUME` at `/data`.
pub const STOCK_TAGS: [&str; 2] = ["1", "2"];
/// The first argument chooses a behavior. A server's page has all that its container was given, and the token of its data.
const PROGRAM: &str = r#"trap exit TERM
b=/busybox
case $1 in
    crash) echo ImportError; exit 3 ;;
    migrate) exit 0 ;;
    report) echo "$ID $($b cat /version) report $VALUE${STORED:+-$STORED} "; exit 0 ;;
    deaf | work) $b sleep 9999 & wait; exit ;;
esac
[ ! -d /data ] || [ -s /data/token ] || $b cat /proc/sys/kernel/random/uuid >/data/token
[ ! -d /data ] || $b touch /data/started
$b mkdir -p /www
echo "$ID $($b cat /version) $1 $VALUE${STORED:+-$STORED} $($b cat /mounted/file 2>/dev/null)|$($b cat /data/token 2>/dev/null)" >/www/index.html
$b httpd -f -p "$PORT" -h /www &
[ "$1" != listen-and-crash ] || { $b sleep 2; exit 3; }
wait
"#;

/// The ways in which a version is broken.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Fault {
    Crashes,
    ListensAndCrashes,
    NeverListens,
    Unhealthy,
    MissingProgram,
    MissingImage,
    BuildFails,
    FitsOnNoNode,
    InvalidFile,
    /// It publishes the port of SSH, which a cluster without an address pool reserves.
    PortTaken,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Role {
    Server,
    /// It has no port and no restart policy.
    Worker,
    /// Every server waits until it has completed.
    Migration,
    /// It has `restart: "no"`, and nothing waits for it.
    Script,
    /// It has a schedule that is not due during a test, and prints what a server has on its page.
    Task,
}

impl Role {
    pub fn keeps_running(self) -> bool {
        matches!(self, Role::Server | Role::Worker)
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct Service {
    /// It stays when the service is renamed.
    pub id: u32,
    pub role: Role,
    /// `None` if it is built.
    pub stock_tag: Option<&'static str>,
    /// Of its source code.
    pub version: u32,
    pub argument: &'static str,
    pub variable: u32,
    /// A variable that only the cluster stores.
    pub stored: Option<u32>,
    pub port: u16,
    pub published: Option<u16>,
    pub volume: Option<String>,
    /// Whether two versions may use its named volume at once.
    pub is_shared: bool,
    /// The version of the file in a mounted directory, and whether the directory is too large for a Secret.
    pub mounted: Option<(u32, bool)>,
    pub networks: BTreeSet<&'static str>,
    pub has_health_check: bool,
    /// The `id` of another server.
    pub depends_on: Option<u32>,
    pub fault: Option<Fault>,
    /// Only in the files of the deploy that renames it.
    pub renamed_from: Option<String>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Project {
    pub name: &'static str,
    pub services: BTreeMap<String, Service>,
    /// The `id` of the service behind each host.
    pub hosts: BTreeMap<String, u32>,
    /// It is deployed as the environment `staging`. Any other settings would show on its pages.
    pub is_staging: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Entrance {
    Host(String),
    Port(u16),
}

fn write(path: &Path, content: impl AsRef<[u8]>) -> io::Result<()> {
    // An unchanged file keeps its time, as it does in a real project.
    if std::fs::read(path).is_ok_and(|present| present == content.as_ref()) {
        Ok(())
    } else {
        std::fs::write(path, content)
    }
}

/// Writes the build context of an image, except for `busybox`. `more` ends its Dockerfile.
pub fn write_image(directory: &Path, version: &str, more: &str) -> io::Result<()> {
    std::fs::create_dir_all(directory)?;
    let dockerfile = "FROM scratch\nCOPY busybox serve version /\nENTRYPOINT [\"/busybox\", \"sh\", \"/serve\"]\n";
    write(&directory.join("Dockerfile"), format!("{dockerfile}{more}"))?;
    write(&directory.join("serve"), PROGRAM)?;
    write(&directory.join("version"), version)
}

impl Service {
    pub(crate) fn new(id: u32, role: Role) -> Service {
        Service {
            id,
            role,
            stock_tag: None,
            version: 0,
            argument: "a",
            variable: 0,
            stored: None,
            port: 8080,
            published: None,
            volume: None,
            is_shared: false,
            mounted: None,
            networks: BTreeSet::new(),
            has_health_check: false,
            depends_on: None,
            fault: None,
            renamed_from: None,
        }
    }

    pub fn has_data(&self) -> bool {
        self.volume.is_some() || self.stock_tag.is_some()
    }

    /// Whether it must stop before another version starts.
    pub fn stops_first(&self) -> bool {
        if self.volume.is_some() { !self.is_shared } else { self.has_data() }
    }

    pub fn has_anonymous_volume(&self) -> bool {
        self.stock_tag.is_some() && self.volume.is_none()
    }

    pub fn context(&self) -> String {
        format!("source-{}", self.id)
    }

    pub fn shares_network(&self, other: &Service) -> bool {
        (self.networks.is_empty() && other.networks.is_empty()) || !self.networks.is_disjoint(&other.networks)
    }

    /// Without the token of its data. `stock` has the version of each tag.
    pub(crate) fn page(&self, stock: &BTreeMap<&str, u32>) -> String {
        let version = self.stock_tag.map_or(self.version, |tag| stock[tag]);
        let file = self.mounted.map(|(version, _)| version.to_string()).unwrap_or_default();
        let stored = self.stored.map(|value| format!("-{value}")).unwrap_or_default();
        let argument = if self.role == Role::Task { "report" } else { self.argument };
        format!("{} {version} {argument} {}{stored} {file}", self.id, self.variable)
    }

    fn command(&self) -> &str {
        match (self.fault, self.role) {
            (Some(Fault::Crashes), _) => "crash",
            (Some(Fault::ListensAndCrashes), _) => "listen-and-crash",
            (Some(Fault::NeverListens), _) => "deaf",
            (_, Role::Migration | Role::Script) => "migrate",
            (_, Role::Task) => "report",
            (_, Role::Worker) => "work",
            (_, Role::Server) => self.argument,
        }
    }

    fn definition(&self, stock_image: &str) -> Value {
        let environment = json!({"ID": format!("${{STAGE-}}{}", self.id), "VALUE": self.variable, "PORT": self.port});
        let mut keys = json!({"command": [self.command()], "environment": environment, "stop_grace_period": "1s"});
        match self.stock_tag {
            Some(tag) => {
                (keys["image"], keys["pull_policy"]) = (format!("{stock_image}:{tag}").into(), "always".into())
            }
            None => keys["build"] = self.context().into(),
        }
        let named = self.volume.iter().map(|volume| format!("{volume}:/data"));
        keys["volumes"] = named.chain(self.mounted.map(|_| format!("./mounted-{}:/mounted:ro", self.id))).collect();
        if !self.networks.is_empty() {
            keys["networks"] = json!(self.networks);
        }
        match self.role {
            Role::Server => {
                keys["expose"] = json!([self.port]);
                keys["ports"] = self.published.iter().map(|published| format!("{published}:{}", self.port)).collect();
            }
            Role::Script => keys["restart"] = "no".into(),
            Role::Task => keys["x-balsa-schedule"] = "0 0 29 2 *".into(),
            Role::Worker | Role::Migration => {}
        }
        keys["x-balsa-renamed-from"] = json!(self.renamed_from);
        let check = |path: &str| json!({"test": ["CMD", "/busybox", "wget", "-qO", "/dev/null", format!("http://127.0.0.1:{}{path}", self.port)], "interval": "1s"});
        if self.has_health_check {
            keys["healthcheck"] = check("/");
        }
        match self.fault {
            Some(Fault::Unhealthy) => keys["healthcheck"] = check("/missing"),
            Some(Fault::MissingProgram) => keys["entrypoint"] = json!(["/missing"]),
            Some(Fault::MissingImage) => {
                (keys["build"], keys["image"]) = (Value::Null, format!("{stock_image}:missing").into())
            }
            Some(Fault::FitsOnNoNode) => keys["mem_reservation"] = "9000g".into(),
            Some(Fault::InvalidFile) => keys["restart"] = "sometimes".into(),
            Some(Fault::PortTaken) => keys["ports"] = json!([format!("22:{}", self.port)]),
            _ => {}
        }
        keys.as_object_mut().expect("it is a mapping").retain(|_, value| !value.is_null());
        keys
    }
}

impl Project {
    pub fn by_id(&self, id: u32) -> Option<(&String, &Service)> {
        self.services.iter().find(|(_, service)| service.id == id)
    }

    pub fn faults(&self) -> impl Iterator<Item = Fault> {
        self.services.values().filter_map(|service| service.fault)
    }

    /// The name of the service behind each.
    pub fn entrances(&self) -> BTreeMap<Entrance, &String> {
        let hosts = self.hosts.iter().filter_map(|(host, id)| Some((Entrance::Host(host.clone()), self.by_id(*id)?.0)));
        let ports = self.services.iter().filter_map(|(name, service)| Some((Entrance::Port(service.published?), name)));
        hosts.chain(ports).collect()
    }

    fn dependencies(&self, service: &Service) -> Value {
        let mut all = json!({});
        if service.role != Role::Server {
            return all;
        }
        for (name, other) in &self.services {
            if other.role == Role::Migration {
                all[name] = json!({"condition": "service_completed_successfully"});
            } else if service.depends_on == Some(other.id) {
                all[name] =
                    json!({"condition": if other.has_health_check { "service_healthy" } else { "service_started" }});
            }
        }
        all
    }

    /// Each build context also needs `busybox`. `stock_image` has no tag.
    pub fn write(&self, directory: &Path, stock_image: &str) -> io::Result<()> {
        let mut file = json!({"services": {}, "volumes": {}, "networks": {}});
        for (name, service) in &self.services {
            file["services"][name] = service.definition(stock_image);
            file["services"][name]["depends_on"] = self.dependencies(service);
            service
                .volume
                .iter()
                .for_each(|volume| file["volumes"][volume] = json!({"x-balsa-shared": service.is_shared}));
            service.networks.iter().for_each(|network| file["networks"][network] = json!({}));
            let more = if service.fault == Some(Fault::BuildFails) { "COPY missing /\n" } else { "" };
            write_image(&directory.join(service.context()), &service.version.to_string(), more)?;
            if let Some((version, is_large)) = service.mounted {
                let mounted = directory.join(format!("mounted-{}", service.id));
                std::fs::create_dir_all(&mounted)?;
                write(&mounted.join("file"), version.to_string())?;
                write(&mounted.join("photo"), vec![0; if is_large { 1_000_000 } else { 1 }])?;
            }
        }
        if self.is_staging {
            let production = json!({"namespace": format!("{}-live", self.name), "variables": {"STAGE": "production"}});
            file["x-balsa-environments"] = json!({"production": production, "staging": {"namespace": self.name}});
            write(&directory.join(".env"), "STAGE=local")?;
        }
        write(&directory.join("compose.yaml"), format!("{file:#}"))
    }
}
