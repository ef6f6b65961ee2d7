//! `balsa rejoin`: a master whose storage is lost or damaged is rebuilt by the others.
//!
//! What it held is given up, so they must do without it: they answer a read that needs a quorum while this master is
//! stopped, and a majority holds all that was acknowledged. It comes back under a new id, as who has lost a vote must
//! not vote again under the old one, and with the certificate it has: no token is needed. Interrupted at any moment,
//! it can be run again.

use anyhow::{Context, Result, bail};
use authz::Role;
use member::config::{Join, MasterConfig};
use member::files::{BOOTSTRAP, DataDir, Identity, JOINING};
use member::join;
use pki::Credential;
use protos::cluster as pb;
use protos::cluster::cluster_client::ClusterClient;
use std::path::PathBuf;
use std::time::Duration;

/// Whoever asks its group whether it has a quorum waits for those that do not answer.
const HEALTH_MAX: Duration = Duration::from_secs(10);
/// Who follows has what is there by now within a moment, also under load.
const HELD_MAX: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_millis(200);

#[derive(clap::Args)]
pub struct Args {
    /// Path to the configuration file of the master to rebuild.
    #[arg(long)]
    config: PathBuf,
    /// API address of another master, as HOST:PORT. Defaults to `join.server` in the configuration.
    server: Option<String>,
}

pub fn run(args: &Args) -> Result<()> {
    let config = MasterConfig::load(&args.config)?;
    if !config.data_dir.exists() {
        bail!(
            "cannot rejoin: {} does not exist; start a new master with a join token (`balsa token`) instead",
            config.data_dir.display()
        );
    }
    member::startup::Site::of_master(&args.config, &config)?.check_place()?;
    let dir = DataDir::create(&config.data_dir)?;
    let _held = dir.hold()?;
    let Some(identity) = dir.identity_of(Role::Master, &config.name)? else {
        bail!(
            "cannot rejoin: {} contains no master data; start a new master with a join token (`balsa token`) instead",
            dir.0.display()
        );
    };
    config.key_file().read().context("cannot rejoin (nothing was changed); if the key is lost, delete its file")?;
    let server = args.server.clone().or_else(|| config.join.as_ref().map(|join| join.server.clone()));
    let server = server.context("specify the API address of another master: balsa rejoin --config FILE HOST:PORT")?;
    dir.complete(Role::Master.name())?;
    let (own, ca) = (dir.credential(Role::Master.name())?, dir.ca()?);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let learner = !runtime.block_on(votes_without(&server, &config, &own, &ca, &identity))?;
    // A start that finds this and an empty disk joins: not under the old id.
    dir.remove(JOINING)?;
    dir.remove(BOOTSTRAP)?;
    dir.remove(member::encryption::KEY_IN_USE)?;
    dir.raft_folders()?.iter().try_for_each(|folder| dir.remove_raft(folder))?;
    dir.save_identity(&Identity { node_id: join::fresh_id(), ..identity })?;
    dir.write(JOINING, &serde_json::to_string(&Join { learner, ..Join::new(server, String::new()) })?)?;
    println!(
        "Deleted the Raft storage of {}. When it starts, it will receive the state from the other masters.",
        config.name
    );
    println!("  start the master  balsa master --config FILE");
    Ok(())
}

/// Whether this master votes in the group. Refused where that does not go on without it: this may be the last copy of something.
async fn votes_without(
    server: &str,
    config: &MasterConfig,
    own: &Credential,
    ca: &str,
    identity: &Identity,
) -> Result<bool> {
    let told = join::status(server, own, ca)
        .await
        .with_context(|| format!("cannot get the status of {server} (nothing was changed)"))?;
    let epochs = format!(
        "cannot rejoin: {server} belongs to epoch {} of the cluster, but this master belongs to epoch {}",
        told.epoch, identity.epoch
    );
    if told.epoch < identity.epoch {
        bail!("{epochs}, which replaced it. Nothing was changed. Specify a master of the same epoch as this master");
    }
    if told.epoch > identity.epoch {
        bail!(
            "{epochs}, which was replaced. This master may have writes that the new epoch lacks. Nothing was changed. \
             To abandon those writes, move the data directory aside and start this master with a join token (`balsa \
             token`)"
        );
    }
    let seats: Vec<&pb::Member> = told.members.iter().filter(|member| member.name == identity.name).collect();
    if seats.is_empty() {
        bail!(
            "cannot rejoin: {} was removed from the cluster. Nothing was changed. To add it again, start it with an \
             empty data directory and a join token (`balsa token`)",
            identity.name
        );
    }
    let asking = async {
        let channel = join::channel(server, Some(own), ca).await?;
        anyhow::Ok(ClusterClient::new(channel).health(pb::HealthRequest {}).await?.into_inner())
    };
    let health = tokio::time::timeout(HEALTH_MAX, asking).await;
    let health = health.with_context(|| format!("{server} did not respond (nothing was changed)"))??;
    if !health.ready {
        bail!(
            "cannot rejoin: the other masters have no quorum ({}), so this master may have the only copy of some \
             writes. Nothing was changed. Start the other masters, or see `balsa recover --help`",
            health.reason
        );
    }
    let answers = |id| health.members.iter().any(|member| member.id == id && member.answers);
    if seats.iter().any(|seat| is_another(seat, identity.node_id, &config.peer_addr(), answers(seat.id))) {
        bail!(
            "cannot rejoin: another host has joined as {}. Nothing was changed. To add this host too, start it with a \
             different name, an empty data directory and a join token (`balsa token`)",
            identity.name
        );
    }
    let votes = seats.iter().any(|member| member.voter);
    if votes {
        held_by_others(server, own, ca, &identity.name).await?;
    }
    Ok(votes)
}

/// Whether who has this master's seat is another machine, which may be off for a moment. A rejoin that was interrupted
/// has left the seat to the id of before, at the same address.
fn is_another(seat: &pb::Member, own_id: u64, own_addr: &str, answers: bool) -> bool {
    seat.id != own_id && (answers || seat.peer_addr != own_addr)
}

/// A quorum may count on a voter that is still being sent what it missed: then this one may hold the second copy. What it
/// can have acknowledged is in the leader's log by now, and waited for at a majority without it.
async fn held_by_others(server: &str, own: &Credential, ca: &str, name: &str) -> Result<()> {
    let deadline = tokio::time::Instant::now() + HELD_MAX;
    // The term and the last index of the leader at first. Another one's log may reach less far, and holds all that was
    // acknowledged as well.
    let mut first = (0, 0);
    loop {
        let why = match ask_leader(server, own, ca).await {
            Ok(told) => {
                if first.0 != told.term {
                    first = (told.term, told.last_index);
                }
                match lacking(&told, first.1, name) {
                    None => return Ok(()),
                    Some(late) => format!(
                        "cannot rejoin: waiting for {late} to catch up. Until then, this master may have entries that \
                         are not on a majority without it. Nothing was changed. Run this command again when `balsa \
                         members list` shows no lag"
                    ),
                }
            }
            Err(error) => {
                format!(
                    "cannot rejoin: the replication lag of the other masters is unknown ({error:#}). Nothing was \
                     changed. Run this command again"
                )
            }
        };
        if tokio::time::Instant::now() > deadline {
            bail!(why);
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// The leader's status: it alone knows how far the others are.
async fn ask_leader(server: &str, own: &Credential, ca: &str) -> Result<pb::StatusResponse> {
    let ask =
        async |addr: &str| join::status(addr, own, ca).await.with_context(|| format!("getting the status of {addr}"));
    let told = ask(server).await?;
    let leader = told.members.iter().find(|member| member.leader).context("the masters have no leader")?;
    if is_from(&told, leader) {
        return Ok(told);
    }
    let told = ask(&leader.api_addr).await?;
    let leads = told.members.iter().any(|member| member.leader && is_from(&told, member));
    if leads { Ok(told) } else { bail!("leadership is changing") }
}

fn is_from(told: &pb::StatusResponse, member: &pb::Member) -> bool {
    told.answered_by == member.name && told.answered_by_id == member.id
}

/// The voters whose logs do not reach `index`, where those that do are no majority without `name`.
fn lacking(told: &pb::StatusResponse, index: u64, name: &str) -> Option<String> {
    let voters = || told.members.iter().filter(|member| member.voter);
    let reaches = |lag: u64| told.last_index.saturating_sub(lag) >= index;
    let holds = |member: &&pb::Member| member.leader || member.lag.is_some_and(reaches);
    let (hold, lack): (Vec<_>, Vec<_>) = voters().filter(|member| member.name != name).partition(holds);
    let names = || lack.iter().map(|member| member.name.as_str()).collect::<Vec<_>>().join(", ");
    (hold.len() <= voters().count() / 2).then(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_that_counts_is_not_given_up() {
        let voter = |name: &str, lag: Option<u64>| pb::Member {
            name: name.into(),
            voter: true,
            leader: name == "m1",
            lag,
            ..Default::default()
        };
        let told = |m2, m4| pb::StatusResponse {
            last_index: 10_000,
            members: [voter("m1", None), voter("m2", m2), voter("m3", Some(9_000))]
                .into_iter()
                .chain([voter("m4", m4), voter("m5", Some(0))].into_iter().filter(|_| m4.is_some()))
                .collect(),
            ..Default::default()
        };
        let lacking = |told| lacking(&told, 9_990, "m3");
        assert_eq!(lacking(told(Some(10), None)), None, "it has all that was there at first");
        assert_eq!(lacking(told(Some(11), None)), Some("m2".into()));
        assert_eq!(lacking(told(None, None)), Some("m2".into()), "it has acknowledged nothing yet");
        assert_eq!(lacking(told(Some(5_000), Some(0))), None, "three of five hold it");
        assert_eq!(lacking(told(Some(5_000), Some(5_000))), Some("m2, m4".into()));
    }

    #[test]
    fn a_seat_at_another_address_is_another_machine_s_also_when_that_is_off() {
        let seat = |peer_addr: &str| pb::Member { id: 7, peer_addr: peer_addr.into(), ..Default::default() };
        assert!(is_another(&seat("b:1"), 8, "a:1", false));
        assert!(is_another(&seat("a:1"), 8, "a:1", true));
        assert!(!is_another(&seat("a:1"), 8, "a:1", false), "an interrupted rejoin");
        assert!(!is_another(&seat("b:1"), 7, "a:1", false), "it has moved");
    }
}
