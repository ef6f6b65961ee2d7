//! `balsa recover`: a survivor of a group whose majority is gone becomes a group of its own.
//!
//! It begins another epoch, as a restore does: masters of the old group that come back are refused by the
//! new one, and end when they meet it. Nothing of the survivor is changed until the identity, written
//! last, names the new state; interrupted at any moment, it can be run again or left.

mod verdict;

use crate::backup::{fresh, next_revision, settle, unchanged};
use anyhow::{Context, Result, anyhow, bail};
use authz::Role;
use cli_support::output::Format;
use member::authority::{authority, secret_key};
use member::config::MasterConfig;
use member::encryption::{KeyFile, Stored};
use member::files::{DataDir, Identity};
use member::join;
use member::renewal::{Papers, papers};
use objects::{Revision, Timestamp, json};
use protos::cluster as pb;
use raft_disk::{OpenError, RocksDisk, encrypted};
use raft_node::{Disk, Founding, Remains, read_remains};
use state::backup::epoch_after;
use state::{View, snapshot};
use std::collections::BTreeSet;
use std::io::{BufRead, IsTerminal, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use verdict::{Facts, Survivor, Verdict, verdict};

/// A machine that takes no connection by then counts as gone.
const CONNECT_MAX: Duration = Duration::from_secs(2);

#[derive(clap::Args)]
pub struct Args {
    /// Path to the surviving master's configuration file.
    #[arg(long)]
    config: PathBuf,
    /// Skip the confirmation prompt, even if acknowledged writes may be lost.
    #[arg(long)]
    yes: bool,
    /// Print this master's log position as JSON, for use with --other. Changes nothing.
    #[arg(long, conflicts_with_all = ["yes", "other", "gone", "skip_revisions", "output"])]
    report: bool,
    /// File with the --report output of another stopped survivor. Can be repeated.
    #[arg(long)]
    other: Vec<PathBuf>,
    /// Declare a member permanently lost. Required if something still accepts connections at its address. If this
    /// master was removed from the cluster, required for every member. Can be repeated.
    #[arg(long, value_name = "NAME")]
    gone: Vec<String>,
    /// Skip N additional revisions, to allow for clocks that differ by more than 10 s. Required if this host's clock is
    /// found to be that far behind.
    #[arg(long, value_name = "N")]
    skip_revisions: Option<u64>,
    /// Output format. With json, the result goes to standard output and progress messages go to standard error.
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

/// A line for people.
fn say(output: Format, line: std::fmt::Arguments) {
    match output {
        Format::Text => println!("{line}"),
        Format::Json => eprintln!("{line}"),
    }
}

pub fn run(args: &Args) -> Result<()> {
    let config = MasterConfig::load(&args.config)?;
    if !config.data_dir.exists() {
        bail!(
            "cannot recover: {} does not exist; run this command on the host of a surviving master",
            config.data_dir.display()
        );
    }
    let site = member::startup::Site::of_master(&args.config, &config)?;
    site.check_place()?;
    let dir = DataDir::create(&config.data_dir)?;
    let _held = dir.hold()?;
    let (identity, remains, is_rebuilt) = survivor(&dir, &config)?;
    if remains.voters.is_empty() {
        return Err(lost(anyhow!("{} was still joining and had not received the cluster state", identity.name)));
    }
    let own = Survivor {
        id: identity.node_id,
        name: identity.name.clone(),
        term: remains.last.term,
        leader: remains.last.leader,
        index: remains.last.index,
        outvoted: remains.outvoted,
        reverted: remains.reverted || site.is_older_copy(),
    };
    if args.report {
        println!("{}", json!({"cluster": identity.group(), "survivor": own}));
        return Ok(());
    }
    let others = args.other.iter().map(|path| read_report(path, &identity)).collect::<Result<Vec<_>>>()?;
    check_names(args, &identity, &remains, &others)?;
    // Where those of the folder are gone or over, new ones: who asks a survivor to be emptied for a lost file destroys the
    // last copy.
    let papers = papers(&dir, &config, &View::new(remains.state.clone()))?;
    let heard = ask(&dir, &config, &identity, &remains, &papers)?;
    let output = args.output;
    tell(output, &identity, &remains, &others, &heard);
    let index = |heard: &Heard| match heard.what {
        Answer::Status(_) => Some((heard.id, heard.name.clone())),
        Answer::Strange(_) | Answer::Nothing(_) => None,
    };
    let is_there = |heard: &&Heard| matches!(heard.what, Answer::Strange(_)) && !args.gone.contains(&heard.name);
    let facts = Facts {
        own,
        voters: remains.voters.clone(),
        others,
        answering: heard.iter().filter_map(index).collect(),
        strange: heard.iter().filter(is_there).map(|heard| heard.name.clone()).collect(),
        moved: remains.members.iter().any(|m| m.id == identity.node_id && m.member.peer_addr != config.peer_addr()),
        taken_out_of: match remains.members.iter().any(|m| m.id == identity.node_id) {
            true => Vec::new(),
            false => remains.members.iter().map(|m| m.member.name.clone()).filter(|m| !args.gone.contains(m)).collect(),
        },
    };
    // It could not start without what it lacks, and would send the operator here again.
    let put_back = || -> Result<()> {
        if papers.issued.is_some() {
            dir.save_credential("master", &papers.credential, &papers.ca)?;
        }
        tell_issued(output, &papers);
        if is_rebuilt {
            dir.save_identity(&identity)?;
            say(output, format_args!("Recreated identity.json."));
        }
        Ok(())
    };
    let begins = || begins(&dir, &identity, &remains, args.skip_revisions);
    let (may_be_lost, begins) = match verdict(&facts) {
        Verdict::Alone => {
            let name = &identity.name;
            put_back()?;
            match output {
                Format::Json => println!("{}", json!({"repaired": false, "name": name, "epoch": identity.epoch})),
                Format::Text => println!(
                    "No recovery is needed: {name} is the cluster's only voter. Start it with `balsa master --config \
                     FILE`."
                ),
            }
            return Ok(());
        }
        Verdict::Start(why) => {
            put_back()?;
            bail!("{why}");
        }
        Verdict::Refused(why) => bail!("{why}"),
        Verdict::Complete(why) => {
            say(output, format_args!("No data loss: {why}."));
            (None, begins()?)
        }
        Verdict::MayLose(what) => {
            say(output, format_args!("Possible data loss: {what}."));
            let begins = begins()?;
            confirm(args.yes)?;
            (Some(what), begins)
        }
    };
    let next = refound(&dir, &config, &identity, &remains, &papers, begins).inspect_err(|_| {
        // It holds every secret, and an identity names it only when it is whole.
        if let Err(error) = dir.remove_unborn() {
            eprintln!("warning: {error:#}");
        }
    })?;
    if let Err(error) = dir.remove(member::encryption::KEY_IN_USE) {
        eprintln!("warning: {error:#}");
    }
    tell_issued(output, &papers);
    let old_log = dir.path(&identity.raft_dir());
    match output {
        Format::Json => println!(
            "{}",
            json!({
                "repaired": true, "name": next.name, "epoch": next.epoch, "mayBeLost": may_be_lost,
                "oldLog": old_log.display().to_string(),
            })
        ),
        Format::Text => {
            println!("Recovered {} as the only member of the cluster, in epoch {}.", next.name, next.epoch);
            println!("  start the master  balsa master --config {}", args.config.display());
            println!(
                "  other masters     keep them stopped, move their data directories aside,\n                    then \
                 join them with a token (`balsa token`)"
            );
            if may_be_lost.is_some() {
                println!("                    keep the old directories: they may contain the lost writes");
            }
            println!("  old Raft log      kept in {} until the next recovery", old_log.display());
        }
    }
    Ok(())
}

fn tell_issued(output: Format, papers: &Papers) {
    if let Some(why) = &papers.issued {
        say(output, format_args!("Issued a new certificate: {why}."));
    }
}

/// Who this is, what there is of it, and whether its identity.json is not there.
fn survivor(dir: &DataDir, config: &MasterConfig) -> Result<(Identity, Remains, bool)> {
    let lost = match dir.identity() {
        Ok(Some(_)) => {
            let identity = dir
                .identity_of(Role::Master, &config.name)?
                .context("identity.json disappeared while it was being read")?;
            // Refuses an older copy of it.
            given_up(dir, &identity, &config.key_file())?;
            let remains = read(dir, &identity.raft_dir(), &config.key_file())?;
            return Ok((identity, remains, false));
        }
        Ok(None) => "identity.json is missing".to_string(),
        // What cannot be read now may be sound.
        Err(error) if dir.read("identity.json").is_err() => return Err(error),
        Err(error) => format!("{error:#}"),
    };
    let (folder, epoch, remains) = newest(dir, &config.key_file()).with_context(|| lost.clone())?;
    let named: Vec<u64> = remains.members.iter().filter(|m| m.member.name == config.name).map(|m| m.id).collect();
    let [node_id] = named[..] else {
        bail!(
            "{lost}, and it cannot be rebuilt: {folder} lists {} members with the configured name {} (expected 1). \
             Restore identity.json from a copy",
            named.len(),
            config.name
        );
    };
    let view = View::new(remains.state.clone());
    let secret = view.get(&secret_key()).context("the stored state does not contain the cluster's CA")?;
    let cluster_id = pki::cluster_of(&authority(&secret.value()).credential.certificate)?;
    eprintln!(
        "{lost}; {folder} identifies this master as {} (ID {node_id:x}) of cluster {cluster_id}, epoch {epoch}",
        config.name
    );
    Ok((Identity { cluster_id, node_id, name: config.name.clone(), epoch }, remains, true))
}

/// The storage that a lost identity named: the newest on which a master has run. On a later one, of a repair that was
/// given up or has just been made, there is nothing that this one lacks.
fn newest(dir: &DataDir, key_file: &KeyFile) -> Result<(String, u64, Remains)> {
    let mut never_run = None;
    for (folder, epoch) in dir.epochs()? {
        match read(dir, &folder, key_file) {
            Ok(remains) if remains.has_run() => return Ok((folder, epoch, remains)),
            Ok(remains) => drop(never_run.get_or_insert((folder, epoch, remains))),
            // Then the copy that a repair made of it is the last.
            Err(error) if never_run.is_some() => {
                eprintln!("warning: {error:#}");
                break;
            }
            Err(error) => return Err(error),
        }
    }
    never_run.with_context(|| format!("{} contains no master data to recover from", dir.0.display()))
}

/// The storage of later epochs than the identity's: of repairs that were interrupted before the identity named it, and
/// given up since. An error when a master has run on one: the identity is an older copy.
pub(crate) fn given_up(dir: &DataDir, identity: &Identity, key_file: &KeyFile) -> Result<Vec<String>> {
    let mut given_up = Vec::new();
    for (folder, epoch) in dir.epochs()?.into_iter().filter(|(_, epoch)| *epoch > identity.epoch) {
        let remains = read(dir, &folder, key_file).with_context(|| {
            format!(
                "cannot read {folder}, which has a later epoch than identity.json; delete it if it was left by an \
                 abandoned recovery"
            )
        })?;
        if remains.has_run() {
            bail!(
                "{} is an outdated copy: it has epoch {}, but this master has since run in epoch {epoch} ({folder}). \
                 Replace it with a newer copy, or move it aside and run `balsa recover --config FILE`",
                dir.path("identity.json").display(),
                identity.epoch
            );
        }
        given_up.push(folder);
    }
    Ok(given_up)
}

pub(crate) fn read(dir: &DataDir, folder: &str, key_file: &KeyFile) -> Result<Remains> {
    let path = dir.path(folder);
    let disk = RocksDisk::open_read_only(&path).map_err(|error| match error {
        OpenError::Rocks { .. } | OpenError::Damaged { .. } | OpenError::LostTail { .. } => lost(error.into()),
        OpenError::Io { ref source, .. } if source.kind() == std::io::ErrorKind::InvalidData => lost(error.into()),
        OpenError::Processor | OpenError::Full { .. } | OpenError::Io { .. } => error.into(),
    })?;
    let reading = |error: std::io::Error| {
        let is_damaged = error.kind() == std::io::ErrorKind::InvalidData;
        let error = anyhow::Error::from(error).context(format!("reading {}", path.display()));
        if is_damaged { lost(error) } else { error }
    };
    let key = match disk.get(encrypted::KEY_ID).map_err(reading)? {
        Some(id) => crate::storage::keys(key_file, Some(&id), Stored::PlainText)?.1,
        None => None,
    };
    read_remains(encrypted::over(Arc::new(disk), key.as_ref())).map_err(reading)
}

/// Not said of what can be helped, as a full disk or an older build: a sound survivor is not to be given up.
fn lost(error: anyhow::Error) -> anyhow::Error {
    error.context("cannot recover from this master; use another survivor, or run `balsa backup restore`")
}

fn read_report(path: &std::path::Path, identity: &Identity) -> Result<Survivor> {
    let told = || format!("--other {}: the file is not the output of `balsa recover --report`", path.display());
    let text = std::fs::read_to_string(path).with_context(|| format!("--other {}", path.display()))?;
    let report: objects::Value = serde_json::from_str(&text).with_context(told)?;
    if report["cluster"] != identity.group().as_str() {
        bail!(
            "--other {}: the report is from a different cluster or epoch (report: {}, this master: {}). Within a \
             cluster, the higher epoch replaces the lower. Move aside the data directories of the masters in the \
             lower epoch, and join them to the higher one",
            path.display(),
            report["cluster"].as_str().unwrap_or_default(),
            identity.group()
        );
    }
    serde_json::from_value(report["survivor"].clone()).with_context(told)
}

/// What to do with a survivor that is not needed any more.
fn not_needed(dir: &DataDir) -> String {
    format!(
        "move {} aside (it may contain writes that no other master has) and start this master with a join token \
         (`balsa token`)",
        dir.0.display()
    )
}

/// A name that is mistyped here is one that nobody looks at.
fn check_names(args: &Args, identity: &Identity, remains: &Remains, others: &[Survivor]) -> Result<()> {
    let members: Vec<&str> = remains.members.iter().map(|m| m.member.name.as_str()).collect();
    for name in &args.gone {
        if *name == identity.name {
            bail!("--gone {name}: {name} is the master being recovered; specify only other members");
        }
        if !members.contains(&name.as_str()) {
            bail!("--gone {name}: no such member; the members are {}", members.join(", "));
        }
    }
    let mut seen = BTreeSet::from([identity.node_id]);
    for (path, other) in args.other.iter().zip(others) {
        if other.id == identity.node_id {
            bail!(
                "--other {}: the file is this master's own report; pass only the reports of other survivors",
                path.display()
            );
        }
        if !seen.insert(other.id) {
            bail!("--other {}: duplicate report for {}", path.display(), other.name);
        }
    }
    Ok(())
}

/// What a member's address says.
enum Answer {
    /// The last log entry of a master of this group.
    Status(u64),
    /// Something takes connections there, and does not answer as a master of this group; why.
    Strange(String),
    /// Nobody takes a connection; why.
    Nothing(String),
}

struct Heard {
    id: u64,
    name: String,
    what: Answer,
}

/// Asks the other members. An error when this group is replaced already.
fn ask(
    dir: &DataDir,
    config: &MasterConfig,
    identity: &Identity,
    remains: &Remains,
    papers: &Papers,
) -> Result<Vec<Heard>> {
    let Papers { credential, ca, .. } = papers;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let others = remains.members.iter().filter(|m| m.id != identity.node_id);
    let asked = others.map(async |m| {
        let status = match join::status(&m.member.api_addr, credential, ca).await {
            Ok(status) if status.cluster_id == identity.cluster_id => return (m, Ok(status)),
            Ok(_) => "the master at this address belongs to a different cluster".into(),
            Err(error) => format!("{error:#}"),
        };
        // A master that is ill, or that this machine cannot speak with, is not one that is gone.
        let takes = futures::future::join(is_open(&m.member.api_addr), is_open(&m.member.peer_addr)).await;
        (m, Err(if takes.0 || takes.1 { Answer::Strange(status) } else { Answer::Nothing(status) }))
    });
    let answers = runtime.block_on(futures::future::join_all(asked));
    // All that this survivor knew may have been replaced while it was off.
    let mut elsewhere = BTreeSet::from([config.server()]);
    elsewhere.extend(config.join.as_ref().map(|join| join.server.clone()));
    elsewhere.retain(|addr| *addr != config.api_addr() && remains.members.iter().all(|m| m.member.api_addr != *addr));
    let asked = elsewhere.iter().map(async |addr| join::status(addr, credential, ca).await.ok());
    let is_led_without = |status: &pb::StatusResponse| {
        let is_same = status.cluster_id == identity.cluster_id && status.epoch >= identity.epoch;
        let is_unknown = remains.members.iter().all(|m| m.id != status.answered_by_id);
        is_same && is_unknown && !status.leader.is_empty()
    };
    if let Some(led) = runtime.block_on(futures::future::join_all(asked)).into_iter().flatten().find(is_led_without) {
        let is_member = led.epoch == identity.epoch && led.members.iter().any(|m| m.id == identity.node_id);
        let next = match is_member {
            true => "start this master with `balsa master --config FILE`".to_string(),
            false => not_needed(dir),
        };
        bail!(
            "no recovery is needed: {}, which joined while this master was down, reports that {} is the leader. \
             Instead, {next}",
            led.answered_by,
            led.leader
        );
    }
    let is_same_epoch = |status: &pb::StatusResponse| status.epoch == identity.epoch;
    let mut all = Vec::new();
    for (m, answer) in answers {
        let what = match answer {
            Err(what) => what,
            Ok(status) if status.epoch > identity.epoch => bail!(
                "cannot recover: this master's epoch {} was already replaced by epoch {}, which is running on {}. \
                 Instead, {}",
                identity.epoch,
                status.epoch,
                status.answered_by,
                not_needed(dir)
            ),
            // A master that lost its disk rejoins with a new ID, so the old member's vote is gone. If it knows a leader,
            // a quorum still exists, and this case does not apply.
            Ok(status) if is_same_epoch(&status) && status.leader.is_empty() && status.answered_by_id != m.id => {
                let id = status.answered_by_id;
                Answer::Strange(format!(
                    "a different master (ID {id:x}), which started with an empty disk, now uses this address"
                ))
            }
            Ok(status) if is_same_epoch(&status) => Answer::Status(status.last_index),
            Ok(status) => {
                Answer::Strange(format!("the master at this address belongs to the earlier epoch {}", status.epoch))
            }
        };
        all.push(Heard { id: m.id, name: m.member.name.clone(), what });
    }
    Ok(all)
}

/// Whether anything takes a connection there.
async fn is_open(addr: &str) -> bool {
    let connected = tokio::time::timeout(CONNECT_MAX, tokio::net::TcpStream::connect(addr)).await;
    matches!(connected, Ok(Ok(_)))
}

fn tell(output: Format, identity: &Identity, remains: &Remains, others: &[Survivor], heard: &[Heard]) {
    let (last, committed) = (remains.last, remains.committed);
    say(output, format_args!("cluster {}, epoch {}", identity.cluster_id, identity.epoch));
    say(output, format_args!("{:<14} {:<8} {:<11} last log entry", "NAME", "ROLE", "STATE"));
    for m in &remains.members {
        let role = if m.voter { "voter" } else { "learner" };
        let known = others.iter().find(|other| other.id == m.id);
        let (state, entry) = match (known, heard.iter().find(|heard| heard.id == m.id).map(|heard| &heard.what)) {
            _ if m.id == identity.node_id => ("local", last.to_string()),
            (Some(other), _) => ("stopped", other.reach().to_string()),
            (None, Some(Answer::Status(index))) => ("running", format!("entry {index}")),
            (None, Some(Answer::Strange(_))) => ("unexpected", "unknown".into()),
            (None, Some(Answer::Nothing(_)) | None) => ("unreachable", "unknown".into()),
        };
        say(output, format_args!("{:<14} {role:<8} {state:<11} {entry}", m.member.name));
    }
    for heard in heard {
        if let Answer::Strange(why) | Answer::Nothing(why) = &heard.what {
            say(output, format_args!("{}: {why}", heard.name));
        }
    }
    let stamp = View::new(remains.state.clone()).stamp();
    say(
        output,
        format_args!(
            "this master: {} objects at revision {}, last write at {}; known to be committed up to entry {}; last \
             vote in term {}{}",
            View::new(remains.state.clone()).n_objects(),
            remains.state.revision(),
            stamp.rfc3339(),
            committed.index,
            remains.vote.term,
            if remains.vote_committed { "" } else { " (for a candidate not known to have won)" },
        ),
    );
}

fn confirm(yes: bool) -> Result<()> {
    if yes {
        return Ok(());
    }
    let stdin = std::io::stdin();
    if !stdin.is_terminal() {
        bail!("cannot prompt for confirmation; pass --yes to continue");
    }
    eprint!("Make sure that the other masters are stopped and stay stopped. Continue? (yes/no) ");
    std::io::stderr().flush()?;
    let mut answer = String::new();
    stdin.lock().read_line(&mut answer)?;
    if answer.trim() != "yes" {
        bail!("recovery canceled; nothing was changed");
    }
    Ok(())
}

/// Where the new group's revisions go on: the lost masters may have issued some that this one never saw. Of the two clocks
/// that tell since when, the leaders' that stamped what it holds may have been ahead, and this machine's wrong.
fn begins(dir: &DataDir, old: &Identity, remains: &Remains, skip: Option<u64>) -> Result<Revision> {
    let stamp = View::new(remains.state.clone()).stamp();
    let used = RocksDisk::last_used(&dir.path(&old.raft_dir())).ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    let used = used.and_then(|since| i64::try_from(since.as_millis()).ok()).map(Timestamp);
    next_revision(remains.state.revision(), used.map_or(stamp, |used| used.min(stamp)), skip)
}

/// Makes the new group beside the old one, and then the identity that names it.
fn refound(
    dir: &DataDir,
    config: &MasterConfig,
    old: &Identity,
    remains: &Remains,
    papers: &Papers,
    begins: Revision,
) -> Result<Identity> {
    let state = &remains.state;
    let identity = Identity {
        // Another id too: nothing that was meant for the old master is meant for this one.
        node_id: join::fresh_id(),
        epoch: epoch_after(old.epoch, cli_support::now()),
        ..old.clone()
    };
    dir.sweep(&old.raft_dir())?;
    let disk = fresh(dir, &config.key_file())?;
    let mut founding = Founding::on(disk.clone());
    for record in state.records_after(None) {
        founding.row(&record.key, snapshot::record_bytes(record)).with_context(|| unchanged(dir))?;
    }
    let head = snapshot::rebase(&snapshot::head_bytes(state), begins)?;
    let own = config.member();
    founding.finish(identity.node_id, own, head).with_context(|| unchanged(dir))?;
    settle(dir, disk, &identity, || match papers.issued {
        Some(_) => dir.save_credential("master", &papers.credential, &papers.ca),
        None => Ok(()),
    })?;
    Ok(identity)
}
