//! Runs docker, podman or buildah.

use crate::dockerfile::{self, Instruction, Version};
use crate::{Saved, architecture, cache_keys, short_names};
use anyhow::{Context, Result, ensure};
use cli_support::eprintln;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Seek, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

#[derive(Clone, Copy, Debug, PartialEq, clap::ValueEnum)]
pub enum Builder {
    Docker,
    Podman,
    Buildah,
    /// podman under the name `docker`, as the package podman-docker installs it.
    #[value(skip)]
    PodmanAsDocker,
}

/// How one image is built.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Recipe {
    /// An absolute path, or a URL.
    pub context: String,
    /// `None` for the context's default.
    pub dockerfile: Option<PathBuf>,
    /// The text of a Dockerfile, in place of a file.
    pub inline: Option<String>,
    /// Each as `--NAME` or `--NAME=VALUE`, which all builders understand.
    pub flags: Vec<String>,
    /// The values of secrets.
    pub environment: BTreeMap<String, String>,
    /// The builder's output is printed only if it fails.
    pub is_quiet: bool,
}

impl Recipe {
    pub(crate) fn named_context(&self, name: &str) -> Option<&str> {
        self.flags.iter().find_map(|flag| flag.strip_prefix("--build-context=")?.strip_prefix(name)?.strip_prefix('='))
    }

    /// `None` for an inline Dockerfile, and for one that the builder downloads.
    fn file(&self, builder: Builder) -> Option<PathBuf> {
        let defaults =
            if builder == Builder::Docker { ["Dockerfile", "dockerfile"] } else { ["Dockerfile", "Containerfile"] };
        let mut candidates = match (&self.inline, &self.dockerfile) {
            (Some(_), _) => Vec::new(),
            (None, Some(path)) => vec![path.clone()],
            (None, None) => defaults.map(|name| Path::new(&self.context).join(name)).into(),
        };
        candidates.retain(|path| path.is_absolute() && path.is_file());
        candidates.into_iter().next()
    }
}

/// One image for one platform.
struct Build<'a> {
    builder: Builder,
    recipe: &'a Recipe,
    platform: &'a str,
    scratch: tempfile::TempDir,
    /// The Dockerfile, if it is known.
    text: Option<String>,
    instructions: Vec<Instruction>,
    /// The flags that depend on the builder.
    flags: Vec<String>,
}

impl Builder {
    pub fn program(self) -> &'static str {
        match self {
            Builder::Docker | Builder::PodmanAsDocker => "docker",
            Builder::Podman => "podman",
            Builder::Buildah => "buildah",
        }
    }

    /// The builder that the user has asked for, or else the first that works.
    pub fn choose(wanted: Option<Builder>) -> Result<Builder> {
        let builder = wanted.map_or_else(Builder::detect, Ok)?;
        // podman calls itself `docker` in its version, but its flags and its cache differ.
        let is_podman = builder == Builder::Docker
            && builder.ask(&["build", "--help"]).is_some_and(|help| help.contains("--layers"));
        Ok(if is_podman { Builder::PodmanAsDocker } else { builder })
    }

    /// `docker version` fails without an engine.
    fn detect() -> Result<Builder> {
        let works = |builder: &Builder| {
            Command::new(builder.program()).arg("version").output().is_ok_and(|done| done.status.success())
        };
        [Builder::Docker, Builder::Podman, Builder::Buildah].into_iter().find(works).with_context(|| {
            format!(
                "building needs docker with a running engine, podman or buildah; {}",
                host_os::packages::advice(&["buildah"])
            )
        })
    }

    /// The output of a query. `None` if it fails.
    fn ask(self, arguments: &[&str]) -> Option<String> {
        let output = Command::new(self.program()).args(arguments).stdin(Stdio::null()).output().ok()?;
        if output.status.success() { Some(String::from_utf8_lossy(&output.stdout).trim().into()) } else { None }
    }

    fn version(self) -> Option<Version> {
        let arguments: &[&str] =
            if self == Builder::Docker { &["version", "--format={{.Server.Version}}"] } else { &["--version"] };
        self.ask(arguments)?.split_whitespace().find_map(|word| {
            let mut numbers = word.split('.').map(str::parse);
            Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
        })
    }

    /// `name` is the image's tag on this host, and `platform` is such as `linux/amd64`.
    pub fn build(self, recipe: &Recipe, name: &str, platform: &str) -> Result<Saved> {
        let build = Build::prepare(self, recipe, platform)?;
        let mut saved = build.run(name, &[]).map_err(|error| {
            match self.version().and_then(|version| dockerfile::too_old(&build.instructions, self, version)) {
                Some(why) => error.context(why),
                None => error,
            }
        })?;
        if saved.config.architecture != architecture(platform) && self != Builder::Docker {
            // The cache of buildah 1.28 ignores the platform of `FROM scratch`. Fixed times keep the result reproducible.
            eprintln!("The result is for {}; building again without the cache.", saved.config.architecture);
            saved = build.run(name, &["--layers=false", "--timestamp=0"])?;
        }
        ensure!(
            saved.config.architecture == architecture(platform),
            "the image is for {}, and not for {platform}; check its base image, or choose the platforms with --platform",
            saved.config.architecture
        );
        Ok(saved)
    }
}

impl<'a> Build<'a> {
    fn prepare(builder: Builder, recipe: &'a Recipe, platform: &'a str) -> Result<Build<'a>> {
        let scratch = tempfile::Builder::new()
            .permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700))
            .tempdir_in(crate::scratch_directory())
            .context("cannot create a temporary directory; set TMPDIR")?;
        let text = recipe.inline.clone().or_else(|| std::fs::read_to_string(recipe.file(builder)?).ok());
        let instructions = dockerfile::parse(text.as_deref().unwrap_or(""));
        let mut build = Build { builder, recipe, platform, scratch, text, instructions, flags: Vec::new() };
        if builder != Builder::Docker {
            // In the OCI format, `SHELL` and `HEALTHCHECK` are ignored.
            build.flags = [vec!["--layers".into(), "--format=docker".into()], build.local_images()].concat();
        } else if builder.ask(&["build", "--help"]).is_some_and(|help| help.contains("--load")) {
            // Another builder of buildx would keep the result to itself, and the tag would name an earlier image.
            build.flags.push("--load".into());
        }
        Ok(build)
    }

    /// With `--platform`, podman and buildah prefer a registry's image to the one that was built here under that name.
    fn local_images(&self) -> Vec<String> {
        let stages = Vec::from_iter(self.instructions.iter().filter_map(Instruction::stage));
        let is_short = |name: &String| {
            let has_registry =
                name.split_once('/').is_some_and(|(first, _)| first.contains(['.', ':']) || first == "localhost");
            !has_registry && !name.contains(['$', '@']) && name != "scratch" && !stages.contains(&name.to_lowercase())
        };
        let mut names = std::collections::BTreeSet::from_iter(self.instructions.iter().flat_map(Instruction::sources));
        names.retain(|name| is_short(name) && self.recipe.named_context(name).is_none());
        names.retain(|name| cache_keys::Sources::image_id(self, &format!("localhost/{name}")).is_some());
        names.iter().map(|name| format!("--build-context={name}=docker-image://localhost/{name}")).collect()
    }

    /// The builder's command, without its tag and its context.
    fn command(&self, keys: &[(usize, String)], is_stage: bool) -> Result<Command> {
        let (mut command, file) = (Command::new(self.builder.program()), self.recipe.file(self.builder));
        let is_of_result = |flag: &&String| flag.starts_with("--tag=") || flag.starts_with("--target=");
        let flags = self.recipe.flags.iter().filter(|flag| !is_stage || !is_of_result(flag));
        command.arg("build").args(&self.flags).args(flags).envs(&self.recipe.environment);
        command.arg(format!("--platform={}", self.platform));
        if self.builder == Builder::Docker {
            // Before version 23, BuildKit is not the default, and only BuildKit has mounts.
            if std::env::var_os("DOCKER_BUILDKIT").is_none()
                && self.builder.version().is_some_and(|(major, _)| major < 23)
            {
                command.env("DOCKER_BUILDKIT", "1");
            }
        } else if let Some(settings) = short_names::settings() {
            let path = self.scratch.path().join("registries.conf");
            std::fs::write(&path, settings)?;
            command.env(short_names::VARIABLE, path);
        }
        match (&self.text, file.or(self.recipe.dockerfile.clone())) {
            (Some(text), None) if self.builder == Builder::Docker => {
                // Docker from a snap cannot read a temporary directory.
                let mut input = tempfile::tempfile_in(self.scratch.path())?;
                input.write_all(text.as_bytes()).and_then(|()| input.rewind())?;
                command.arg("--file=-").stdin(input);
            }
            (Some(text), file) if file.is_none() || !keys.is_empty() => {
                let copy = self.scratch.path().join("Dockerfile");
                std::fs::write(&copy, dockerfile::with_cache_keys(text, keys))?;
                command.arg("--file").arg(copy);
                let own_rules = file
                    .into_iter()
                    .flat_map(|file| ["containerignore", "dockerignore"].map(|end| file.with_added_extension(end)));
                if let Some(rules) = own_rules.into_iter().find(|rules| rules.is_file()) {
                    command.arg("--ignorefile").arg(rules);
                }
            }
            (_, Some(file)) => _ = command.arg("--file").arg(file),
            (_, None) => {}
        }
        Ok(command)
    }

    fn execute(&self, command: &mut Command) -> Result<()> {
        let mut output = tempfile::tempfile_in(self.scratch.path())?;
        if self.recipe.is_quiet {
            command.stdout(output.try_clone()?).stderr(output.try_clone()?);
        } else {
            command.stdout(std::io::stderr());
        }
        let program = self.builder.program();
        let status = command.status().with_context(|| format!("cannot run {program}"))?;
        if !status.success() {
            output.rewind()?;
            std::io::copy(&mut output, &mut std::io::stderr())?;
        }
        ensure!(status.success(), "{program} failed ({status})");
        Ok(())
    }

    /// Runs podman or buildah, and returns the image's ID.
    fn identified(&self, mut command: Command) -> Result<String> {
        let id_file = self.scratch.path().join("id");
        std::fs::write(&id_file, "")?;
        self.execute(command.stdin(Stdio::null()).arg("--iidfile").arg(&id_file).arg("--").arg(&self.recipe.context))?;
        let id = std::fs::read_to_string(&id_file)?.trim().to_string();
        ensure!(!id.is_empty(), "the builder wrote no image ID");
        Ok(id)
    }

    fn run(&self, name: &str, flags: &[&str]) -> Result<Saved> {
        let archive =
            if self.builder == Builder::Docker { self.run_docker(name)? } else { self.run_buildah(name, flags)? };
        Saved::read(archive).context("cannot read the built image")
    }

    /// The image gets a second tag, which no earlier or concurrent build has. With containerd's image store, Docker does not
    /// find an image by the ID that its build reports.
    fn run_docker(&self, name: &str) -> Result<File> {
        let (mut command, own_tag) = (self.command(&[], false)?, format!("{name}-{:x}", cli_support::seed()));
        command.args([format!("--tag={name}"), format!("--tag={own_tag}")]).arg("--").arg(&self.recipe.context);
        self.execute(&mut command)?;
        let mut archive = tempfile::tempfile_in(self.scratch.path())?;
        let mut save = Command::new("docker").args(["save", &own_tag]).stdout(Stdio::piped()).spawn()?;
        let copied = save.stdout.take().map_or(Ok(0), |mut saved| std::io::copy(&mut saved, &mut archive));
        let is_saved = save.wait()?.success();
        self.builder.ask(&["rmi", "--no-prune", &own_tag]);
        copied.context("cannot write a temporary file; free space, or set TMPDIR")?;
        ensure!(
            is_saved,
            "docker does not have the image that it built; choose its own builder with BUILDX_BUILDER=default"
        );
        archive.rewind()?;
        Ok(archive)
    }

    fn run_buildah(&self, name: &str, flags: &[&str]) -> Result<File> {
        let mut command = self.command(&cache_keys::of(&self.instructions, self.recipe, self)?, false)?;
        command.args(flags).arg(format!("--tag={name}"));
        let (id, archive) = (self.identified(command)?, self.scratch.path().join("image.tar"));
        let destination = format!("docker-archive:{}", archive.display());
        self.execute(Command::new(self.builder.program()).stdin(Stdio::null()).args([
            "push",
            "--quiet",
            &id,
            &destination,
        ]))?;
        let file = File::open(&archive)?;
        std::fs::remove_file(&archive)?;
        Ok(file)
    }
}

impl cache_keys::Sources for Build<'_> {
    fn stage_id(&self, name: &str, keys: &[(usize, String)]) -> Result<String> {
        let mut command = self.command(keys, true)?;
        command.arg(format!("--target={name}"));
        self.identified(command)
    }

    fn image_id(&self, name: &str) -> Option<String> {
        let format = if self.builder == Builder::Buildah { "--format={{.FromImageID}}" } else { "--format={{.Id}}" };
        self.builder.ask(&["inspect", "--type=image", format, "--", name])
    }
}
