//! A generated project must give the same objects as the single file that `docker compose config` makes of it.

use super::*;
use stdx::Rng;

/// Values as YAML writes them in a flow collection.
const VALUES: &[&str] = &[
    "plain",
    "no",
    "true",
    "7",
    "1.50",
    "''",
    "'a b'",
    "'it''s'",
    r#""a\tb\"""#,
    "'#x'",
    "'$$A'",
    "'$A'",
    "'${A}b'",
    "'$B|$C'",
    "'${EMPTY:-d}'",
    "'${EMPTY-d}'",
    "'${NONE:-${A}}'",
    "'${A:+y}'",
    "'${NONE+y}'",
    "'${A:?m}'",
    "'a=b'",
    "'é'",
    "'$$(A)'",
    "'${COMPOSE_PROJECT_NAME}'",
    "'${NONE:-{x}}'",
    "'5$'",
    "0x10",
    "1e3",
    "0.00001",
    "1234567.5",
    "022",
    "1_000",
    "089",
    "0o17",
];
const ENV_VALUES: &[&str] = &[
    "v",
    "",
    "a b",
    "a #c",
    "a#b",
    " padded ",
    "'$A'",
    "\"$A\"",
    "${A}x",
    "'a\nb'",
    r#""a\nb\$c""#,
    r"'a\'b'",
    r"a\nb",
    "\"q\" # c",
    "${NONE:-d}",
    "$$x",
    "a=b:c",
    "${B}y",
    " # c",
];
/// Each key with its forms. `%` is a value, and `@` a digit.
const KEYS: &[(&str, &[&str])] = &[
    (
        "environment",
        &["{K@: %}", "{B: %, C: %}", "[K@=v@, A, NONE, B]", "['K@=${A} x', 'C=']", "{A: , K@: }", "{K@: !reset null}"],
    ),
    (
        "env_file",
        &[
            "a.env",
            "[a.env, b.env]",
            "[{path: b.env}, {path: none, required: false}]",
            "[{path: raw.env, format: raw}]",
        ],
    ),
    (
        "command",
        &[
            "run @",
            r#"sh -c 'echo "$$A" ${A}'"#,
            r#"a\ b "c\"d" '' e"f"g"#,
            "'a #b'",
            "a && b",
            "a 2>b",
            r#"a\tb "c\nd""#,
            "[a, 'b c', '$$(A)']",
            "[]",
            "null",
        ],
    ),
    ("entrypoint", &["/e @", "[/e, '@']", "[]", "''"]),
    (
        "ports",
        &[
            "['8@:80']",
            "[8@]",
            "['127.0.0.1:8@:8@']",
            "['[::1]:9@:90/udp']",
            "['7@0-7@2:70-72']",
            "['6@0-6@5:60']",
            "['0.0.0.0:5@:50/tcp']",
            "[{target: 40, published: 4@}]",
            "[{target: 30, published: '3@', protocol: udp, mode: host}]",
        ],
    ),
    ("expose", &["[9@]", "['9@/udp', '20-22']"]),
    (
        "volumes",
        &[
            "['v@:/m@']",
            "['v@:/m@:ro']",
            "['v@:/m@:nocopy,rw']",
            "[/m@]",
            "['./dir:/m@:ro,z']",
            "['./dir/:/m@/']",
            "['./dir/../new@:/m@']",
            "['./a.env:/m@']",
            "['/srv/@:/m@:rslave']",
            "[{type: volume, source: v@, target: /m@, volume: {subpath: s}}]",
            "[{type: bind, source: dir, target: /m@, read_only: true}]",
            "[{type: tmpfs, target: /m@, tmpfs: {size: @m}}]",
        ],
    ),
    ("secrets", &["[s1]", "[s1, s2]", "[{source: s2, target: t@}]", "[{source: s1, target: /t@}]"]),
    ("configs", &["[c1]", "[{source: c2, target: /c/@}]"]),
    ("networks", &["[n@]", "[default, n@]", "{n@: {aliases: [alias@]}}", "{n@: }"]),
    (
        "depends_on",
        &["[first]", "{first: {condition: service_healthy}}", "{first: {condition: service_completed_successfully}}"],
    ),
    ("links", &["[first]", "['first:link@']"]),
    ("volumes_from", &["!override [first]", "!override ['first:ro']"]),
    ("labels", &["{l@: %}", "[l@=x, bare]"]),
    ("annotations", &["{a@: %}", "[a@=x]"]),
    ("label_file", &["[b.env]"]),
    (
        "healthcheck",
        &[
            "{test: check @}",
            "{test: [CMD, c, '$$A']}",
            "{test: [CMD-SHELL, 'a || b'], retries: @}",
            "{interval: @s, timeout: 1m@s}",
            "{disable: true}",
            "{test: [NONE]}",
        ],
    ),
    ("restart", &["no", "'no'", "always", "on-failure", "on-failure:@", "${NONE:-unless-stopped}"]),
    ("user", &["'@'", "'@:@'", "app", "app:@"]),
    (
        "deploy",
        &[
            "{replicas: @}",
            "{replicas: '${NONE:-2}'}",
            "{resources: {limits: {cpus: '0.@0', memory: 1.@g}}}",
            "{resources: {reservations: {cpus: 0.@, memory: @0MB}}}",
        ],
    ),
    ("shm_size", &["@gb", "@4096", "'@k'"]),
    ("tmpfs", &["/t", "[/u@, '/w:size=1m']"]),
    ("sysctls", &["{net.core.somaxconn: @}", "[net.core.somaxconn=@]"]),
    ("extra_hosts", &["['h@:10.0.0.@']", "['h@=[::@]']", "{h@: 10.0.1.@}", "{h@: ['::1', 10.0.2.@]}"]),
    ("dns_search", &["d@.test", "[d@.test, e.test]"]),
    ("cap_add", &["[NET_ADMIN]", "[SYS_TIME, NET_ADMIN]"]),
    ("read_only", &["true", "'false'", "yes", "${NONE:-true}"]),
    ("stop_grace_period", &["@s", "1m@s", "@500ms"]),
    ("profiles", &["[enabled]", "[other]"]),
];
const TOP: &str = "volumes: {v1: , v2: {name: named}, v3: {external: true}}
networks: {n1: , n2: {}, n3: {internal: true}}
secrets: {s1: {file: a.env}, s2: {environment: A}}
configs: {c1: {file: ./dir/file}, c2: {content: 'a $A $$A'}}
";

struct Generator(Rng);

impl Generator {
    fn pick<'a>(&mut self, all: &[&'a str]) -> &'a str {
        all[self.0.below(all.len() as u64) as usize]
    }

    fn env_file(&mut self, names: &[&str]) -> String {
        let mut line = |name: &&str| {
            [
                self.pick(&["", "export ", "# c\n\n"]),
                name,
                self.pick(&["=", "=", " = ", ": "]),
                self.pick(ENV_VALUES),
                self.pick(&["\n", "\r\n"]),
            ]
            .concat()
        };
        names.iter().map(&mut line).collect()
    }

    /// The keys of a service. `tags` precede some of the values.
    fn keys(&mut self, tags: &[&str]) -> String {
        let mut text = format!("    image: i{}\n", self.0.below(9));
        for (key, forms) in KEYS {
            if self.0.chance(1, 3) {
                let (form, digit) = (self.pick(forms), self.pick(&["1", "2", "3"]));
                let tag = if form.starts_with(['[', '{']) && !form.contains('!') { self.pick(tags) } else { "" };
                text += &format!("    {key}: {tag}{}\n", form.replace('@', digit).replace('%', self.pick(VALUES)));
            }
        }
        text
    }

    fn project(&mut self, root: &Path) {
        let (plain, tagged) = (&[""], &["", "", "", "", "!override ", "!reset "]);
        let later =
            self.pick(&["compose.override.yaml", "docker-compose.override.yml", "production.yaml", "unread.yaml"]);
        let listed = if later == "production.yaml" { "COMPOSE_FILE=compose.yaml:production.yaml\n" } else { "" };
        for directory in [root, &root.join("sub")] {
            let own = format!(
                "A=a\nEMPTY=\nCOMPOSE_PROFILES=enabled\n{listed}{}",
                self.env_file(if directory == root { &["B"] } else { &["B", "C"] })
            );
            let [a, b] = [["K1", "C"], ["K1", "K2"]].map(|names| self.env_file(&names));
            write(
                directory,
                &[(".env", &own), ("a.env", &a), ("b.env", &b), ("raw.env", "K3='$A' # c\nA\n"), ("dir/file", &a)],
            );
        }
        let include = self.pick(&[
            "",
            "include: [sub/more.yaml]",
            "include: [{path: [sub/more.yaml], project_directory: ., env_file: sub/a.env}]",
        ]);
        let extends = self.pick(&["a", "{service: a}", "{file: sub/more.yaml, service: more}"]);
        let main = format!(
            "{}\n{include}\nx-base: &base\n{}services:\n  first: {{image: i, volumes: ['v1:/f', /g]}}\n  a:\n    <<: *base\n{}  b:\n    extends: {extends}\n{}{TOP}",
            self.pick(&["", "name: own", "name: ${A}_x"]),
            self.keys(plain).replace("!override ", "").replace("!reset ", ""),
            self.keys(plain),
            self.keys(tagged),
        );
        let overriding = format!("services:\n  a:\n{}  b:\n{}", self.keys(tagged), self.keys(tagged));
        write(
            root,
            &[
                ("compose.yaml", &main),
                (later, &overriding),
                ("sub/more.yaml", &format!("services:\n  more:\n{}", self.keys(plain))),
            ],
        );
    }
}

fn first_difference(ours: &Value, theirs: &Value) -> String {
    let inner = match (ours, theirs) {
        (Value::Object(a), Value::Object(b)) => {
            a.keys().chain(b.keys()).map(|key| (key.clone(), &ours[key], &theirs[key])).collect()
        }
        (Value::Array(a), Value::Array(b)) if a.len() == b.len() => {
            (0..a.len()).map(|i| (i.to_string(), &a[i], &b[i])).collect()
        }
        _ => Vec::new(),
    };
    let differing = inner.into_iter().rfind(|(_, a, b)| a != b);
    differing.map_or(format!(": {ours} against {theirs}"), |(key, a, b)| format!("/{key}{}", first_difference(a, b)))
}

fn compare(seed: u64) -> Result<(), String> {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("shop");
    Generator(Rng::new(seed)).project(&root);
    let mut compose = std::process::Command::new(std::env::var_os("BALSA_DOCKER_COMPOSE").unwrap());
    let output = compose.arg("config").current_dir(&root).env_clear().env("HOME", dir.path()).output().unwrap();
    std::fs::write(root.join("resolved.yaml"), &output.stdout).unwrap();
    let [ours, theirs] = [root.clone(), root.join("resolved.yaml")].map(|source| {
        let report = translated(&source, &Inventory::default()).map_err(|error| format!("{error:#}"))?;
        if let Some(entry) = report.entries.iter().find(|entry| entry.category == Category::Unsupported) {
            return Err(entry.notes.concat());
        }
        Ok(Value::from_iter(report.entries.iter().filter_map(|entry| Some((entry.subject(), entry.object.clone()?)))))
    });
    let why = match (ours, theirs) {
        _ if !output.status.success() => String::from_utf8_lossy(&output.stderr).lines().last().unwrap().into(),
        (Ok(ours), Ok(theirs)) if ours == theirs => return Ok(()),
        (Ok(ours), Ok(theirs)) => first_difference(&ours, &theirs),
        (Err(why), _) | (_, Err(why)) => why,
    };
    Err(format!("seed {seed} in {}: {why}", dir.keep().display()))
}

fn check(seeds: std::ops::Range<u64>) {
    if std::env::var_os("BALSA_DOCKER_COMPOSE").is_none() {
        return testkit::skip("generated Compose projects", "BALSA_DOCKER_COMPOSE does not name docker-compose");
    }
    let failures = Vec::from_iter(seeds.filter_map(|seed| compare(seed).err()));
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn a_sample_agrees_with_docker_compose() {
    check(0..40);
}

#[test]
fn more_projects_agree_with_docker_compose() {
    check(40..540);
}
