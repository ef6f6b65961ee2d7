//! Runs restic on the contents of one volume.
//!
//! The repository belongs to a user, so restic sees only that volume, as `/data`, and read-only system directories.

mod probe;

use crate::images;
use anyhow::{Context, Result, anyhow, bail};
use objects::volumes::protocol::{Outcome, Texts};
use objects::{Value, ValueExt};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};
use tokio::process::Command;

/// For a command that only reads the repository's settings or its list of backups.
const LOOK_MAX: Duration = Duration::from_secs(60);
const LOCK_WAIT_MAX: Duration = Duration::from_secs(300);
const LINE_BYTES_MAX: u64 = 4 << 20;
/// restic has made a backup, but some files vanished or could not be read.
const INCOMPLETE: i32 = 3;

/// `$1` is an existing directory to build the root on, and `$2` to `$4` are the type, options and source of `/data`.
/// With `CAP_SYS_RESOURCE`, a restore would exceed a project quota on ext4.
const CONFINED: &str = r#"
restic=$(command -v restic) || { echo "restic is not installed on this node" >&2; exit 1; }
source=$(realpath "$4")
mount -t tmpfs -o size=512m,mode=755 tmpfs "$1"; cd "$1"
mkdir data etc tmp
mount -t "$2" -o "$3" "$source" data
for directory in usr lib lib64 etc/ssl etc/pki; do
    if [ -d "/$directory" ]; then mkdir "$directory"; mount -o bind,ro "/$directory" "$directory"; fi
done
touch restic; mount -o bind,ro "$restic" restic
cp -L /etc/resolv.conf /etc/hosts etc 2>/dev/null || true
shift 4
if [ -n "${CA_BUNDLE:-}" ]; then printf '%s\n' "$CA_BUNDLE" > etc/ca.pem; set -- --cacert /etc/ca.pem "$@"; fi
exec setpriv --bounding-set=-sys_resource chroot . /restic --no-cache "$@"
"#;

/// The contents of a volume.
pub enum Data {
    Directory(PathBuf),
    /// An image that is not mounted.
    Image(PathBuf),
}

pub struct Repository {
    environment: Texts,
    probe: probe::Probe,
    /// Where the confined root is mounted, in a mount namespace of its own.
    root: PathBuf,
}

struct Ran {
    code: Option<i32>,
    /// The last line of the output, and the last lines of the errors.
    output: String,
    errors: String,
    is_locked: bool,
}

impl Ran {
    fn checked(self) -> Result<String> {
        if self.code == Some(0) { Ok(self.output) } else { Err(anyhow!("restic failed: {}", self.errors)) }
    }
}

async fn each_line(stream: Option<impl AsyncRead + Unpin>, mut take: impl FnMut(&str)) {
    let Some(mut reader) = stream.map(BufReader::new) else { return };
    let mut line = Vec::new();
    while (&mut reader).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await.is_ok_and(|size| size > 0) {
        take(String::from_utf8_lossy(&line).trim());
        line.clear();
    }
}

/// A user's repository must not lead to the node itself, or to a metadata service.
fn is_reachable(address: IpAddr) -> bool {
    let is_link_local = match address.to_canonical() {
        IpAddr::V4(v4) => v4.is_link_local(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    };
    !is_link_local && !address.to_canonical().is_loopback() && !address.to_canonical().is_unspecified()
}

impl Repository {
    /// `root` is a directory for restic's own use.
    pub async fn open(mut environment: Texts, root: &Path) -> Result<Repository> {
        let url = environment.get("RESTIC_REPOSITORY").and_then(|text| text.strip_prefix("s3:")).unwrap_or("");
        let url =
            outbound::parse_url(url).map_err(|_| anyhow!("RESTIC_REPOSITORY is not a URL without credentials"))?;
        let (host, port) = outbound::host_and_port(&url);
        let mut addresses =
            tokio::net::lookup_host((host, port)).await.with_context(|| format!("cannot resolve {host}"))?;
        if !addresses.all(|address| is_reachable(address.ip())) {
            bail!("RESTIC_REPOSITORY must not name a loopback or link-local address");
        }
        let probe = probe::Probe::new(&environment, s3_client::direct())?;
        if let Some(bundle) = environment.remove("ca.crt") {
            environment.insert("CA_BUNDLE".into(), bundle);
        }
        tokio::fs::create_dir_all(root).await?;
        Ok(Repository { environment, probe, root: std::path::absolute(root)? })
    }

    async fn run(&self, data: &Data, arguments: &[&str], progress: &(dyn Fn(u8) + Sync)) -> Result<Ran> {
        let (source, ty, options) = match data {
            Data::Directory(path) if arguments.first() == Some(&"restore") => (path, "none", "bind,nodev".into()),
            Data::Directory(path) => (path, "none", "bind,ro".into()),
            Data::Image(path) => {
                let [ty, options] = images::mount_options(path)?;
                (path, ty, format!("loop,{options}"))
            }
        };
        // Private copies of the other mounts would keep their volumes busy.
        let mut command = Command::new("unshare");
        command
            .args(["--mount", "--propagation=slave", "sh", "-ec", CONFINED, "sh"])
            .arg(&self.root)
            .args([ty, &options])
            .arg(source)
            .args(arguments);
        command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path))).envs(&self.environment);
        command.env("RESTIC_PROGRESS_FPS", "1").stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.kill_on_drop(true).spawn().context("cannot run unshare")?;
        let (mut output, mut errors) = (String::new(), std::collections::VecDeque::new());
        let reading = each_line(child.stdout.take(), |line| {
            match serde_json::from_str::<Value>(line).ok().and_then(|status| status.at("percent_done").as_f64()) {
                Some(part) => progress((part * 100.0) as u8),
                None if line.is_empty() => {}
                None => output = line.into(),
            }
        });
        let mut is_locked = false;
        let complaining = each_line(child.stderr.take(), |line| {
            is_locked |= line.contains("repository is already locked");
            errors.push_back(line.chars().take(200).collect::<String>());
            errors.drain(..errors.len().saturating_sub(4));
        });
        tokio::join!(reading, complaining);
        Ok(Ran {
            code: child.wait().await?.code(),
            output,
            errors: Vec::from(errors).join(" ").trim().into(),
            is_locked,
        })
    }

    /// Runs a command again while another process has locked the repository. restic before 0.16 cannot wait.
    async fn run_unlocked(&self, data: &Data, arguments: &[&str], progress: &(dyn Fn(u8) + Sync)) -> Result<Ran> {
        let started = std::time::Instant::now();
        loop {
            let ran = self.run(data, arguments, progress).await?;
            if ran.code == Some(0) || !ran.is_locked || started.elapsed() > LOCK_WAIT_MAX {
                return Ok(ran);
            }
            // Two processes that have given way to each other must not try again together.
            let jitter = Duration::from_millis(u64::from(started.elapsed().subsec_nanos() % 4_000));
            tokio::time::sleep(Duration::from_secs(1) + jitter).await;
        }
    }

    /// Runs a command that needs no volume.
    async fn manage(&self, arguments: &[&str]) -> Result<String> {
        self.run_unlocked(&Data::Directory(self.root.clone()), arguments, &|_| ()).await?.checked()
    }

    async fn look(&self, arguments: &[&str]) -> Result<String> {
        let late = |_| anyhow!("the repository did not respond within {} s", LOOK_MAX.as_secs());
        tokio::time::timeout(LOOK_MAX, self.manage(arguments)).await.map_err(late)?
    }

    /// Also checks the credentials.
    pub async fn exists(&self) -> Result<bool> {
        let has_config = self.probe.has_config().await;
        if let Ok(false) = has_config {
            return Ok(false);
        }
        let opened = self.look(&["cat", "config", "--no-lock"]).await;
        opened.map(|_| true).map_err(|error| has_config.err().unwrap_or(error))
    }

    /// No other process may create it at the same time.
    pub async fn create(&self) -> Result<()> {
        self.probe.prepare_creation().await?;
        self.look(&["init"]).await.map(drop)
    }

    /// `claim` is `NAMESPACE/NAME`, which restic records as the host.
    pub async fn back_up(&self, claim: &str, data: &Data, progress: &(dyn Fn(u8) + Sync)) -> Result<Outcome> {
        // Removes the locks of processes that were killed.
        self.look(&["unlock"]).await?;
        let ran = self
            .run_unlocked(data, &["backup", "--json", "--one-file-system", "--host", claim, "/data"], progress)
            .await?;
        let (warning, summary) = match ran.code {
            Some(INCOMPLETE) => (format!("Some files were left out: {}", ran.errors), ran.output),
            _ => (String::new(), ran.checked()?),
        };
        let summary: Value = serde_json::from_str(&summary).context("restic printed no summary")?;
        let (id, bytes) =
            (summary.text("snapshot_id").chars().take(8).collect(), summary.at("total_bytes_processed").as_u64());
        Ok(Outcome { id, bytes: bytes.unwrap_or(0), warning })
    }

    async fn snapshots(&self, claim: &str) -> Result<Vec<Value>> {
        let listed = self.look(&["snapshots", "--json", "--no-lock", "--host", claim, "--path", "/data"]).await?;
        Ok(serde_json::from_str::<Option<_>>(&listed).context("restic printed no list")?.unwrap_or_default())
    }

    pub async fn keep_last(&self, claim: &str, keep: u32) -> Result<()> {
        // restic would keep a backup from the future in place of the newest one.
        let now = now();
        let keep = keep as usize + self.snapshots(claim).await?.iter().filter(|one| is_future(one, now)).count();
        self.manage(&["forget", "--host", claim, "--path", "/data", "--keep-last", &keep.to_string(), "--prune"])
            .await
            .map(drop)
    }

    /// Restores the newest backup of a claim, or the one whose ID starts with `id`.
    pub async fn restore(
        &self,
        claim: &str,
        id: Option<&str>,
        data: &Data,
        progress: &(dyn Fn(u8) + Sync),
    ) -> Result<Outcome> {
        let listed = self.snapshots(claim).await?;
        let matching = listed.iter().filter(|one| one.text("id").starts_with(id.unwrap_or("")));
        let Some(newest) = newest(matching, now()) else {
            bail!("the repository has no backup {} of {claim}", id.unwrap_or("at all"));
        };
        self.run_unlocked(
            data,
            &["restore", "--json", "--target", "/", "--include", "/data", "--", newest.text("id")],
            progress,
        )
        .await?
        .checked()?;
        Ok(Outcome { id: newest.text("short_id").into(), ..Outcome::default() })
    }
}

fn now() -> objects::Timestamp {
    objects::Timestamp(std::time::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as i64))
}

/// Whether a backup was taken while its worker's clock was far ahead.
fn is_future(snapshot: &Value, now: objects::Timestamp) -> bool {
    const AHEAD_MAX_MS: i64 = 6 * 3_600_000;
    objects::Timestamp::parse(snapshot.text("time")).is_some_and(|at| at.since_ms(now) > AHEAD_MAX_MS)
}

fn newest<'a>(snapshots: impl Iterator<Item = &'a Value>, now: objects::Timestamp) -> Option<&'a Value> {
    snapshots.max_by_key(|one| (!is_future(one, now), objects::Timestamp::parse(one.text("time"))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_node_and_link_local_services_are_not_repositories() {
        let reachable = |text: &str| is_reachable(text.parse().unwrap());
        assert!(
            ["127.0.0.2", "::1", "0.0.0.0", "169.254.1.1", "::ffff:169.254.1.1", "fe80::1"]
                .iter()
                .all(|one| !reachable(one))
        );
        assert!(reachable("192.0.2.1"));
    }

    #[test]
    fn a_backup_from_the_future_is_not_the_newest() {
        let listed =
            ["2026-01-01", "2026-02-09", "2026-01-09"].map(|day| objects::json!({"time": format!("{day}T00:00:00Z")}));
        let now = objects::Timestamp::parse("2026-01-10T00:00:00Z").unwrap();
        assert_eq!(newest(listed.iter(), now), Some(&listed[2]));
    }
}
