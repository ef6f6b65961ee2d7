//! The worker's side of `balsa volume copy`.
//!
//! A placeholder pod brings the claim to this node, and never starts a container. An `exec` in that pod runs the
//! confined copy on its volume.

use super::State;
use crate::connection::frames::{CLOSE, Failed, STDOUT, param};
use crate::connection::masters::Incoming;
use fairness::Slots;
use futures::StreamExt;
use objects::Value;
use objects::compose::{COPY_IMAGE, CopyCommand};
use objects::views::{self, Container, Pod};
use parking_lot::Mutex;
use protos::dispatch as pb;
use runtime::Mount;
use runtime::copy::Staging;
use runtime::copy::confined::{Order, Outcome, Volume, Work};
use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{ChildStdin, ChildStdout};
use tokio::sync::mpsc;

const STDIN: u32 = 0;
const STDERR: u32 = 2;
/// One namespace can have half of them.
const COPIES_MAX: usize = 8;
/// As for a restore.
const SPARED_BYTES: u64 = 2 << 30;
/// For a cancelled copy to remove its files. The release of a pod's volumes waits longer.
const CLEANUP_MAX: Duration = Duration::from_secs(30);
const LOOK_EVERY: Duration = Duration::from_millis(100);

#[derive(Clone)]
struct Offer {
    namespace: String,
    volume: Volume,
    is_read_only: bool,
}

/// The mounted claims of placeholder pods, by the pod's UID.
#[derive(Default)]
pub(crate) struct Offers(Mutex<BTreeMap<String, Offer>>);

/// `dir` is the pod's volume directory. This blocks.
pub(crate) fn volume(path: &Path, dir: &Path) -> io::Result<Volume> {
    let blocks = |path: &Path| nix::sys::statvfs::statvfs(path).map(|disk| disk.blocks());
    // A directory with a project quota reports that as its size.
    let shares_disk = path.metadata()?.dev() == dir.metadata()?.dev() && blocks(path)? == blocks(dir)?;
    Ok(Volume { path: path.into(), guard: dir.into(), spared_bytes: if shares_disk { SPARED_BYTES } else { 0 } })
}

fn claims(pod: Pod<'_>) -> impl Iterator<Item = &str> {
    let claimed = pod.spec().volumes().iter().filter(|volume| volume.persistent_volume_claim().is_object());
    claimed.map(|volume| volume.name())
}

/// A database must not start on half of its files. This blocks.
pub(crate) fn require_finished(pod: &Value, dir: &Path) -> Result<(), String> {
    for name in claims(Pod::of(pod)).filter(|name| dir.join(name).is_dir()) {
        match std::fs::File::open(dir.join(name))
            .and_then(|root| Ok(Staging::COPY.is_unfinished(&root)? || Staging::COPY.is_running(&root)?))
        {
            Ok(false) => {}
            Ok(true) => {
                return Err(format!(
                    "a copy into volume {name:?} has not finished; wait for it, or repeat `balsa volume copy`"
                ));
            }
            // An NFS server that squashes root has not permitted a copy either.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            Err(error) => return Err(format!("cannot read volume {name:?}: {error}")),
        }
    }
    Ok(())
}

impl Offers {
    /// This blocks.
    pub(crate) fn add(&self, pod: Pod, container: Container, mounts: &[Mount], dir: &Path) -> Result<(), String> {
        let first = container.volume_mounts().first().zip(mounts.first());
        let is_claim = |asked: &views::VolumeMount| claims(pod).any(|name| name == asked.name());
        let Some((_, mount)) = first.filter(|(asked, mount)| is_claim(asked) && mount.host.is_dir()) else {
            return Err(format!("the first mount of a container with the image {COPY_IMAGE} must be a claim"));
        };
        let volume = volume(&mount.host, dir).map_err(|error| format!("cannot read the volume: {error}"))?;
        let offer = Offer { namespace: pod.namespace().into(), volume, is_read_only: mount.read_only };
        self.0.lock().insert(pod.uid().into(), offer);
        Ok(())
    }

    /// Cancels the pod's copy.
    pub(crate) fn withdraw(&self, uid: &str) {
        self.0.lock().remove(uid);
    }

    async fn withdrawn(&self, uid: &str) {
        while self.0.lock().contains_key(uid) {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
}

/// Removes the cgroup of a copy whose worker was killed.
pub(crate) fn clean_up(state: &State, pod: Pod) {
    let is_placeholder =
        objects::resources::containers(&pod.tree()).any(|container| Container::of(container).image() == COPY_IMAGE);
    if is_placeholder && let Some(jobs) = state.options.runtime.cgroup_of_jobs() {
        runtime::cgroup::remove_if_empty(&format!("{jobs}/{}", pod.uid()));
    }
}

/// The copy that an `exec` asks for.
pub(crate) fn command_of(open: &pb::OpenStream) -> Option<CopyCommand> {
    CopyCommand::parse(param(open, "command")?)
}

/// Returns when the client has left.
async fn feed(mut stdin: Option<ChildStdin>, incoming: &mut Incoming<pb::Frame>) {
    while let Some(Ok(frame)) = incoming.next().await {
        let is_over = match (&mut stdin, frame.channel) {
            (Some(stdin), STDIN) => stdin.write_all(&frame.data).await.is_err(),
            (_, channel) => channel == CLOSE,
        };
        if is_over {
            stdin = None;
        }
    }
}

/// Returns when the process has exited, or the client has left.
async fn forward(stdout: Option<ChildStdout>, sender: &mpsc::Sender<pb::Frame>) {
    let (Some(mut stdout), mut buffer) = (stdout, vec![0; 64 << 10]) else { return };
    while let Ok(size @ 1..) = stdout.read(&mut buffer).await {
        if sender.send(pb::Frame { channel: STDOUT, data: buffer[..size].to_vec().into() }).await.is_err() {
            return;
        }
    }
}

/// Standard error carries a line break when the copy starts, and its `Outcome` at the end. 503 means "not yet".
pub(crate) async fn serve(
    state: &State,
    (uid, command): (&str, CopyCommand),
    sender: &mpsc::Sender<pb::Frame>,
    incoming: &mut Incoming<pb::Frame>,
) -> Result<(), Failed> {
    static COPIES: LazyLock<Slots<String>> = LazyLock::new(|| Slots::new(COPIES_MAX, 1));
    let offer = state.offers.0.lock().get(uid).cloned().ok_or((503, "the volume is not mounted yet".to_string()))?;
    let work = match command {
        CopyCommand::Read => Work::Read,
        CopyCommand::LastChange => Work::LastChange,
        _ if offer.is_read_only => return Err((400, "the volume is read-only".into())),
        _ => Work::Write { may_overwrite: command == CopyCommand::Overwrite },
    };
    let _slot = COPIES.try_take(offer.namespace).ok_or((503, "the node is running too many copies".to_string()))?;
    let jobs = state.options.runtime.cgroup_of_jobs().ok_or((400, "this runtime has no cgroups".to_string()))?;
    let order = Order { volume: offer.volume, work, cgroup: format!("{jobs}/{uid}") };
    let mut child = order.spawn().map_err(|error| (500, format!("cannot start the copy: {error}")))?;
    drop(sender.send(pb::Frame { channel: STDERR, data: "\n".into() }).await);
    tokio::select! {
        () = feed(child.stdin.take(), incoming) => {}
        () = forward(child.stdout.take(), sender) => {}
        () = state.offers.withdrawn(uid) => {}
    }
    // Both pipes are closed now, so a copy that is still running fails.
    if tokio::time::timeout(CLEANUP_MAX, child.wait()).await.is_err() {
        drop(child.start_kill());
    }
    let mut outcome = order.outcome(child).await;
    if matches!(outcome, Outcome::Failed(_)) && !state.offers.0.lock().contains_key(uid) {
        outcome = Outcome::Failed("the copy was cancelled, because its pod was deleted; run the command again".into());
    }
    let outcome = serde_json::to_vec(&outcome).map_err(|error| (500, error.to_string()))?;
    drop(sender.send(pb::Frame { channel: STDERR, data: outcome.into() }).await);
    Ok(())
}
