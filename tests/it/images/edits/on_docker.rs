//! `docker compose up` in place of `balsa deploy`.

use super::{REGISTRY_PORT, start_registry, within, write_project, write_stock_image};
use crate::images::docker::Engine;
use crate::images::run;
use crate::monitoring::Running;
use generators::edits::{Entrance, Event, Outcome, Project, Run, World};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(super) struct OnDocker {
    _registry: Running,
    engine: Engine,
}

impl OnDocker {
    pub(super) fn start(test: &str) -> Option<OnDocker> {
        let engine = Engine::start(test, None)?;
        Some(OnDocker { _registry: start_registry(&engine.network, "127.0.0.1", engine.dir.path()), engine })
    }

    fn compose(&self, project: &str, arguments: &str) -> Result<String, String> {
        self.engine.shell(&self.engine.dir.path().join(project), &format!("\"$BALSA_DOCKER_COMPOSE\" {arguments}"))
    }
}

impl World for OnDocker {
    fn write(&mut self, project: &Project) {
        write_project(self.engine.dir.path(), project, &format!("127.0.0.1:{REGISTRY_PORT}"));
    }

    fn push(&mut self, project: &str, tag: &str, version: u32) {
        let image = format!("127.0.0.1:{REGISTRY_PORT}/{project}:{tag}");
        let script = format!("docker build -t {image} .; docker push {image}");
        self.engine.shell(&write_stock_image(self.engine.dir.path(), version), &script).unwrap();
    }

    fn deploy(&mut self, project: &str, _: &Run) -> Outcome {
        let result = self.compose(project, "up --detach --build --remove-orphans --wait --wait-timeout 20");
        // Compose does not wait for a port.
        std::thread::sleep(Duration::from_millis(500));
        Outcome { has_succeeded: result.is_ok(), output: result.unwrap_or_else(|output| output), ..Outcome::default() }
    }

    fn stop(&mut self, project: &str, service: &str) {
        let labels =
            format!("-f label=com.docker.compose.project={project} -f label=com.docker.compose.service={service}");
        self.engine.shell(self.engine.dir.path(), &format!("docker ps -q {labels} | xargs -r docker stop")).unwrap();
    }

    fn page(&mut self, _: &str, entrance: &Entrance) -> Option<String> {
        let Entrance::Port(port) = entrance else { return None };
        run(within(&self.engine.network).args(["curl", "-fsS", "-m", "4", &format!("127.0.0.1:{port}")])).ok()
    }

    fn reaches(&mut self, project: &str, from: &str, (to, port): (&str, u16)) -> bool {
        self.compose(project, &format!("exec -T {from} /busybox timeout 2 /busybox wget -qO- http://{to}:{port}"))
            .is_ok()
    }

    fn reaches_project(&mut self, _: &str, _: &str, _: &str, _: (&str, u16)) -> bool {
        unreachable!("Docker has no name for a service of another project")
    }

    fn run_task(&mut self, _: &str, _: &str) -> String {
        unreachable!("Docker has no schedules")
    }

    fn roll_back(&mut self, _: &str) -> Outcome {
        unreachable!("Docker has no releases")
    }

    fn disturb(&mut self, _: &str, _: &Event) {
        unreachable!("Docker has one host")
    }

    fn running(&mut self, project: &str) -> BTreeSet<String> {
        self.compose(project, "ps --status running --format '{{.Service}}'")
            .unwrap()
            .split_whitespace()
            .map(String::from)
            .collect()
    }

    fn objects(&mut self, project: &str) -> BTreeMap<String, String> {
        let script = format!(
            "docker ps --all -f label=com.docker.compose.project={project} --format '{{{{.Names}}}} {{{{.ID}}}}'"
        );
        let listed = self.engine.shell(self.engine.dir.path(), &script).unwrap();
        listed.lines().filter_map(|line| line.split_once(' ')).map(|(name, id)| (name.into(), id.into())).collect()
    }
}
