//! Runs docker, podman or buildah.

use crate::{Saved, architecture};
use anyhow::{Context, Result, ensure};
use cli_support::eprintln;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

#[derive(Clone, Copy, Debug, PartialEq, clap::ValueEnum)]
pub enum Builder {
    Docker,
    Podman,
    Buildah,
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
}

impl Builder {
    pub fn program(self) -> &'static str {
        match self {
            Builder::Docker => "docker",
            Builder::Podman => "podman",
            Builder::Buildah => "buildah",
        }
    }

    /// The first that works. `docker version` fails without an engine.
    pub fn detect() -> Result<Builder> {
        let works = |builder: &Builder| {
            Command::new(builder.program()).arg("version").output().is_ok_and(|done| done.status.success())
        };
        [Builder::Docker, Builder::Podman, Builder::Buildah].into_iter().find(works).context(
            "building needs docker with a running engine, podman or buildah; on Debian, run `apt-get install buildah`",
        )
    }

    /// `name` is the image's tag on this host, and `platform` is such as `linux/amd64`.
    pub fn build(self, recipe: &Recipe, name: &str, platform: &str) -> Result<Saved> {
        let cached: &[&str] = if self == Builder::Docker { &[] } else { &["--layers"] };
        let mut saved = self.build_with(recipe, name, platform, cached)?;
        if saved.config.architecture != architecture(platform) && self != Builder::Docker {
            // The cache of buildah 1.28 ignores the platform of `FROM scratch`. Fixed times keep the result reproducible.
            eprintln!("The result is for {}; building again without the cache.", saved.config.architecture);
            saved = self.build_with(recipe, name, platform, &["--layers=false", "--timestamp=0"])?;
        }
        ensure!(
            saved.config.architecture == architecture(platform),
            "the image is for {}, and not for {platform}; check its base image, or choose the platforms with --platform",
            saved.config.architecture
        );
        Ok(saved)
    }

    fn build_with(self, recipe: &Recipe, name: &str, platform: &str, flags: &[&str]) -> Result<Saved> {
        let scratch = tempfile::Builder::new()
            .permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700))
            .tempdir_in(crate::scratch_directory())
            .context("cannot create a temporary directory; set TMPDIR")?;
        let [id_file, inline_file, archive] = ["id", "Dockerfile", "image.tar"].map(|name| scratch.path().join(name));
        let mut build = Command::new(self.program());
        build.arg("build").args(flags).args(&recipe.flags).envs(&recipe.environment);
        build.args([format!("--platform={platform}"), format!("--tag={name}")]).arg("--iidfile").arg(&id_file);
        if let Some(text) = &recipe.inline {
            std::fs::write(&inline_file, text)?;
            build.arg("--file").arg(&inline_file);
        } else if let Some(path) = &recipe.dockerfile {
            build.arg("--file").arg(path);
        }
        self.run(build.arg("--").arg(&recipe.context))?;
        let id = std::fs::read_to_string(&id_file).context("the builder wrote no image ID")?;
        self.run(&mut self.save(id.trim(), name, &archive))?;
        // The open file outlives the directory.
        Saved::read(std::fs::File::open(&archive)?).context("cannot read the built image")
    }

    /// With containerd's image store, Docker does not find an image by the ID that its build reports.
    fn save(self, id: &str, name: &str, archive: &Path) -> Command {
        let mut command = Command::new(self.program());
        match self {
            Builder::Docker => command.args(["save", "--output"]).arg(archive).arg(name),
            _ => command.args(["push", "--quiet", id, &format!("docker-archive:{}", archive.display())]),
        };
        command
    }

    fn run(self, command: &mut Command) -> Result<()> {
        let status = command.stdin(Stdio::null()).stdout(std::io::stderr()).status();
        let status = status.with_context(|| format!("cannot run {}", self.program()))?;
        ensure!(status.success(), "{} failed ({status})", self.program());
        Ok(())
    }
}
