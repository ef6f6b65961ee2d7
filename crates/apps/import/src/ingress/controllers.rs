//! Finds ingress-nginx and Traefik in a source, and writes their settings on the Ingresses that they served.

use super::settings::{ALLOWLIST, Settings};
use crate::add_ons;
use crate::classes::{NGINX, TRAEFIK};
use edge_config::nginx::{PASSTHROUGH, PREFIX};
use inventory::Inventory;
use inventory::entry::{Category, Entry};
use inventory::pods;
use objects::kinds::ingress_class::class_of;
use objects::views::{ConfigMap, Deployment, Ingress, IngressClass, Namespace, Object, PodSpec, Service};
use objects::{Value, ValueExt};

/// The kinds in which a controller's settings are, whatever their namespace.
pub(crate) const KINDS: [&str; 6] = ["Deployment", "DaemonSet", "ConfigMap", "Service", "HelmChartConfig", "TLSOption"];
/// Every release of the proxy takes this key for an unsupported restriction, and returns 503.
const CLOSED: &str = "ingress.balsa.dev/controller-policy";
/// Lists the annotations that came from the controller.
const INHERITED: &str = "import.balsa.dev/inherited";

pub(crate) struct Controller {
    /// The `spec.controller` of its classes.
    pub(crate) name: &'static str,
    /// Those that are not imported.
    pub(crate) replaced: Vec<Value>,
    /// The user installed it, and it is imported.
    pub(crate) stays: bool,
    /// The source has its settings.
    is_seen: bool,
    /// `None` for all namespaces.
    watched: Option<Vec<String>>,
    settings: Settings,
}

fn arguments(workload: &Value) -> impl Iterator<Item = &str> {
    let containers = pods::spec(workload).into_iter().flat_map(pods::containers);
    containers.flat_map(|container| [Vec::from_iter(container.command()), Vec::from_iter(container.args())]).flatten()
}

fn flag<'a>(workload: &'a Value, name: &str) -> Option<&'a str> {
    let mut words = arguments(workload).skip_while(|word| word.split('=').next() != Some(name));
    let value = words.next()?.split_once('=').map(|(_, value)| value);
    value.or(words.next().filter(|word| !word.starts_with('-'))).or(Some("true"))
}

fn runs(workload: &Value, name: &str) -> bool {
    if name == NGINX {
        let is_nginx =
            arguments(workload).any(|word| word == "/nginx-ingress-controller") || add_ons::is_of_nginx(workload);
        return is_nginx && flag(workload, "--controller-class").is_none_or(|class| class == NGINX);
    }
    let is_traefik = |image: &str| {
        image
            .rsplit('/')
            .next()
            .and_then(|last| last.split([':', '@']).next())
            .is_some_and(|name| name.ends_with("traefik"))
    };
    Deployment::of(workload).name() == "traefik"
        || pods::spec(workload).into_iter().flat_map(pods::containers).any(|one| is_traefik(one.image()))
}

fn watched_by(workload: &Value, source: &Inventory) -> Option<Vec<String>> {
    let set = |name: &str| flag(workload, name).filter(|text| !text.is_empty());
    if let Some(selector) = set("--watch-namespace-selector").map(objects::selector::Selector::parse) {
        let is_selected = |one: &&Value| selector.as_ref().is_ok_and(|selector| selector.matches(&pods::labels(one)));
        return Some(
            source.all("Namespace", "").filter(is_selected).map(|one| Namespace::of(one).name().into()).collect(),
        );
    }
    let names = set("--watch-namespace").or(set("--providers.kubernetesingress.namespaces"))?.split(',');
    Some(
        names
            .map(|name| if name.starts_with('$') { Deployment::of(workload).namespace() } else { name }.into())
            .collect(),
    )
}

impl Controller {
    /// `is_partial`: some of `KINDS` could not be listed.
    pub(crate) fn find(name: &'static str, source: &Inventory, is_partial: bool) -> Controller {
        let workloads = Vec::from_iter(source.of_kinds(&["Deployment", "DaemonSet"]).filter(|one| runs(one, name)));
        let replaced = Vec::from_iter(
            workloads.iter().filter(|one| name == NGINX || add_ons::replacement(one).is_some()).copied().cloned(),
        );
        let (stays, is_seen) = (replaced.is_empty() && !workloads.is_empty(), is_partial || !workloads.is_empty());
        let lists: Option<Vec<_>> = workloads.iter().map(|one| watched_by(one, source)).collect();
        let watched = lists.filter(|lists| !lists.is_empty()).map(|lists| lists.concat());
        let mut controller = Controller { name, replaced, stays, is_seen, watched, settings: Settings::default() };
        if name == NGINX {
            controller.read_nginx(&workloads, source);
        } else {
            controller.read_traefik(&workloads, source);
        }
        let services =
            source.of_kinds(&["Service"]).filter(|service| workloads.iter().any(|one| pods::serves(one, service)));
        let services = Vec::from_iter(services);
        services.iter().for_each(|service| controller.settings.read_service(service));
        let is_exposed = |service: Service| {
            !["", "ClusterIP"].contains(&service.spec().type_().as_str()) || !service.spec().external_ips().is_empty()
        };
        let is_on_host = |spec: PodSpec| {
            spec.host_network()
                || pods::containers(spec).flat_map(|one| one.ports()).any(|port| port.host_port().is_some())
        };
        if !services.is_empty()
            && !services.iter().copied().map(Service::of).any(is_exposed)
            && !workloads.iter().copied().filter_map(pods::spec).any(is_on_host)
        {
            controller.settings.closing.insert("no address outside the cluster".into());
        }
        if is_partial {
            controller.settings.closing.insert("settings that could not be read".into());
        }
        controller
    }

    fn read_nginx(&mut self, workloads: &[&Value], source: &Inventory) {
        let mut maps = Vec::new();
        for workload in workloads {
            if let Some((namespace, name)) = flag(workload, "--configmap").and_then(|text| text.split_once('/')) {
                let namespace =
                    if namespace.starts_with('$') { Deployment::of(workload).namespace() } else { namespace };
                match source.get("ConfigMap", namespace, name) {
                    Some(map) => maps.push(map),
                    None => {
                        _ = self.settings.closing.insert(format!("the ConfigMap {name}, which is not in the source"))
                    }
                }
            }
            let lost = [
                "--default-ssl-certificate",
                "--default-backend-service",
                "--tcp-services-configmap",
                "--udp-services-configmap",
            ];
            self.settings
                .ignored
                .extend(lost.into_iter().filter(|name| flag(workload, name).is_some()).map(String::from));
        }
        if maps.is_empty() {
            let is_main = |name: &str| name.ends_with("ingress-nginx-controller") || name == "nginx-configuration";
            maps.extend(source.of_kinds(&["ConfigMap"]).filter(|map| is_main(ConfigMap::of(map).name())));
        }
        for map in maps {
            self.is_seen = true;
            self.settings.read_nginx(&ConfigMap::of(map).data().tree());
        }
    }

    fn read_traefik(&mut self, workloads: &[&Value], source: &Inventory) {
        for workload in workloads {
            let variables = pods::spec(workload).into_iter().flat_map(pods::containers).flat_map(|one| one.env());
            arguments(workload)
                .chain(variables.map(|one| one.name()))
                .for_each(|line| self.settings.read_traefik(line));
        }
        // The workload has the result of these values.
        if let (Some(config), []) = (source.get("HelmChartConfig", "kube-system", "traefik"), workloads) {
            self.is_seen = true;
            config.text("spec.valuesContent").lines().for_each(|line| self.settings.read_traefik(line));
        }
        if source
            .of_kinds(&["TLSOption"])
            .any(|one| Object::of(one).name() == "default" && one.at("spec.clientAuth").is_object())
        {
            self.is_seen = true;
            self.settings.closing.insert("the client certificates of the default TLSOption".into());
        }
    }

    pub(crate) fn serves_classless(&self) -> bool {
        if self.name == TRAEFIK {
            return self.is_seen;
        }
        self.replaced.iter().any(|one| flag(one, "--watch-ingress-without-class") == Some("true"))
    }

    /// The class has the defaults for later Ingresses. Each imported Ingress has them too, because the target may have
    /// its own class of that name.
    pub(crate) fn annotate(&self, entry: &mut Entry) {
        let (Some(object), Settings { annotations, has_outer_ranges, closing, ignored }) =
            (&mut entry.object, &self.settings)
        else {
            return;
        };
        let is_class = entry.kind == "IngressClass";
        if !self.is_seen {
            if is_class {
                entry.note(
                    Category::Translated,
                    "the controller's own settings are not in the source; add its manifests if it restricts access",
                );
            }
            return;
        }
        let own = |name: &str| object.annotation(&format!("{PREFIX}{name}")).filter(|text| !text.is_empty());
        let has_ranges = own("allowlist-source-range").or(own("whitelist-source-range")).is_some();
        let skips_login = is_class || own("auth-url").is_some() || own("enable-global-auth") == Some("false");
        let (mut added, mut closing) = (annotations.clone(), closing.clone());
        if *has_outer_ranges && (has_ranges || own("satisfy").is_some()) {
            closing.insert("the source ranges of its load balancer".into());
        }
        if !is_class && self.watched.as_ref().is_some_and(|names| !names.contains(&entry.namespace)) {
            closing.insert("a list of namespaces that lacks this one".into());
        }
        added.retain(|key, _| match key.strip_prefix(PREFIX) {
            Some(name) if name.starts_with("auth-") => !skips_login,
            _ if key == ALLOWLIST => !has_ranges,
            _ => is_class || object.annotation(key).is_none_or(str::is_empty),
        });
        let (closing, names) = (
            Vec::from_iter(closing).join(", "),
            Vec::from_iter(added.keys().map(|key| key.trim_start_matches(PREFIX))).join(", "),
        );
        if !closing.is_empty() && !is_class {
            added.insert(CLOSED.into(), closing.clone());
        }
        let all = Object::edit(object).metadata().annotations().members_mut();
        all.remove(&format!("{PREFIX}enable-global-auth"));
        all.insert(INHERITED.into(), Vec::from_iter(added.keys().cloned()).join(",").into());
        all.extend(added.into_iter().map(|(key, value)| (key, value.into())));
        if !names.is_empty() {
            entry.note(Category::Translated, format!("gets the controller's settings as annotations: {names}"));
        }
        if !closing.is_empty() {
            entry.note(Category::Limited, format!("the controller can restrict access with {closing}; give each Ingress an equivalent, and remove its annotation {CLOSED}"));
        }
        if is_class && annotations.contains_key(&format!("{PREFIX}auth-url")) {
            entry
                .note(Category::Limited, "only the imported Ingresses get the global auth-url; add it to each new one");
        }
        if is_class && !ignored.is_empty() {
            let names = Vec::from_iter(ignored.iter().cloned()).join(", ");
            entry.note(
                Category::Limited,
                format!("these settings of the controller are lost: {names}; see docs/guides/ingress.md"),
            );
        }
    }
}

/// Names the class that served an Ingress without one, because the target has another default.
pub(crate) fn assign_class(ingress: &mut Value, controllers: &[Controller], source: &Inventory) {
    if class_of(ingress).is_some() {
        return;
    }
    let name = |class: &Value| IngressClass::of(class).name().to_string();
    let default = source.all("IngressClass", "").find(|class| crate::classes::serves(class, ingress)).map(name);
    let of_controller = controllers.iter().find(|one| one.serves_classless()).map(|controller| {
        let class =
            source.all("IngressClass", "").find(|class| IngressClass::of(class).spec().controller() == controller.name);
        class.map_or(if controller.name == NGINX { "nginx" } else { "traefik" }.into(), name)
    });
    if let Some(class) = default.or(of_controller) {
        Ingress::edit(ingress).spec().ingress_class_name().set(class);
    } else if controllers.iter().any(|one| one.is_seen) {
        Ingress::edit(ingress).metadata().annotations().insert(CLOSED, "no controller is known to have served it");
    }
}

/// A source without the controller does not show that its settings are gone, so those of an earlier import stay.
pub(crate) fn keep_inherited(object: &mut Value, present: &Value) {
    let mut keys = Vec::new();
    if let (None, Some(inherited)) = (object.annotation(INHERITED), present.annotation(INHERITED)) {
        let is_class = Object::of(object).kind() == "IngressClass";
        keys.extend(inherited.split(',').filter(|key| is_class || object.annotation(key).is_none()).chain([INHERITED]));
    }
    if Object::of(object).kind() == "IngressClass" && present.annotation(PASSTHROUGH) == Some("true") {
        keys.push(PASSTHROUGH);
    }
    for (key, value) in keys.into_iter().filter_map(|key| Some((key, present.annotation(key)?))) {
        Object::edit(object).metadata().annotations().insert(key, value);
    }
}
