//! One address that outlives any master: held by the leader, announced on the masters' link (ARP for
//! IPv4, neighbour discovery for IPv6).
//!
//! The address lies on a TUN interface that belongs to this process: when the process ends, however it
//! ends, the kernel takes the interface and the address with it, and no dead master answers for it.
//! Whoever is connected at the address must hear of that while it can still be said: an ending
//! process's files are closed from the highest number down, so the interface has a number below every
//! connection's (`Seat`).

mod carrier;
mod interface;
mod link;
mod refusal;
mod rivalry;

pub(crate) use interface::Seat;

use anyhow::Result;
use link::{Announcer, Rivals};
use member::config::Vip;
use rivalry::Rivalry;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use store::{Leadership, Store};
use tokio::sync::watch;
use tokio::time::Instant;

/// How often the holder says so. Neighbours ignore a change within a second of the last, and a frozen
/// holder may answer beside the new one until it wakes.
const ANNOUNCE_EVERY: Duration = Duration::from_millis(500);
/// Without a leader the first master in the list looks after this many longest election timeouts, in
/// which one is elected; each next one a step later, longer than the look. With two of three masters dead
/// the last one in the list holds the address before a user's patience ends.
const LEADERLESS_ELECTIONS: u32 = 2;
const LEADERLESS_STEP: Duration = Duration::from_millis(200);
/// A holder that knows of no leader for so long lets go once, and looks like any other: it may be cut off from a group that
/// has one, or be no member any more.
const DOUBTED_AFTER: Duration = Duration::from_secs(3);
const PROBE_MAX: Duration = Duration::from_millis(150);
/// Connections at the address are ended this long before it goes, so that their last segments leave
/// under it.
const PARTING: Duration = Duration::from_millis(30);

/// What a master should do with the address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Claim {
    Hold,
    /// Hold it unless somebody answers there.
    HoldIfFree,
    Leave,
}

/// The leader holds it. While there is none, whoever has it, and is not in doubt, keeps it (it still answers stale reads
/// and says what is wrong); if nobody has it, the first of the masters that are left takes it.
fn claim(now: &Leadership, own: &str, holding: bool, leaderless: Duration, turn: Duration) -> Claim {
    match &now.leader {
        _ if now.active.is_some() => Claim::Hold,
        Some(leader) if leader != own => Claim::Leave,
        _ if holding => Claim::Hold,
        _ if leaderless >= turn => Claim::HoldIfFree,
        _ => Claim::Leave,
    }
}

/// How long there must be no leader before the master of this rank looks after the address.
fn turn(election: Duration, rank: u32) -> Duration {
    election * LEADERLESS_ELECTIONS + LEADERLESS_STEP * rank
}

async fn hold(vip: &Vip, seat: &mut Seat) -> Result<Announcer> {
    let announcer = Announcer::open(vip)?;
    seat.hold(vip.address).await?;
    announcer.announce();
    Ok(announcer)
}

/// A link that was created again has another index, and can have another hardware address.
fn reopen(vip: &Vip, held: &mut Option<(Announcer, Instant)>, rivals: &mut Option<(Rivals, Rivalry)>) {
    if let Some((announcer, _)) = held
        && let Ok(new) = Announcer::open(vip)
    {
        *announcer = new;
    }
    if let Some((rivals, _)) = rivals
        && let Ok(new) = Rivals::open(vip)
    {
        *rivals = new;
    }
}

/// Whether somebody else serves at the address.
async fn is_served(address: SocketAddr) -> bool {
    matches!(tokio::time::timeout(PROBE_MAX, tokio::net::TcpStream::connect(address)).await, Ok(Ok(_)))
}

/// The address, and the master that may hold it.
pub(crate) struct Place {
    pub(crate) vip: Vip,
    pub(crate) port: u16,
    /// The master's name.
    pub(crate) own: String,
    /// The longest election timeout of the group.
    pub(crate) election: Duration,
}

/// Keeps the address where it belongs, for ever. `rank` counts this master among the members by name.
/// `leaving` tells the listener whose connections to end.
pub(crate) async fn run(
    place: Place,
    store: Store,
    (rank, hand_over): (impl Fn() -> u32, impl Fn()),
    seat: Seat,
    leaving: watch::Sender<Option<IpAddr>>,
) {
    let (vip, (usable, link)) = (place.vip.clone(), watch::channel(None));
    tokio::select! {
        () = carrier::watch(&vip, &store, &usable, hand_over) => {}
        () = keep(place, store.clone(), rank, seat, leaving, link) => {}
    }
}

async fn keep(
    Place { vip, port, own, election }: Place,
    store: Store,
    rank: impl Fn() -> u32,
    mut seat: Seat,
    leaving: watch::Sender<Option<IpAddr>>,
    mut usable: watch::Receiver<carrier::Usable>,
) {
    let address = vip.address;
    match link::is_on_network(&vip) {
        Ok(true) => {}
        Ok(false) => tracing::warn!(
            interface = vip.interface, network = %format!("{address}/{}", vip.prefix),
            "vip.interface has no address in the VIP's network; clients on that network may not receive responses"
        ),
        Err(error) => {
            tracing::warn!(error = %format!("{error:#}"), "cannot check whether vip.interface is on the VIP's network")
        }
    }
    let _refusing = refusal::keep(address, port, vip.interface.clone()).await;
    let mut leadership = store.leadership();
    // And since when.
    let mut held: Option<(Announcer, Instant)> = None;
    let mut leaderless_since: Option<Instant> = None;
    let mut said = String::new();
    // From taking the address until another master is known to lead.
    let mut rivals: Option<(Rivals, Rivalry)> = None;
    loop {
        let now = leadership.borrow_and_update().clone();
        if now.leader.as_ref().is_some_and(|leader| *leader != own) {
            rivals = None;
        }
        leaderless_since = match now.leader {
            Some(_) => None,
            None => leaderless_since.or(Some(Instant::now())),
        };
        if usable.has_changed().unwrap_or(false) && usable.borrow_and_update().is_some() {
            reopen(&vip, &mut held, &mut rivals);
        }
        let leaderless = leaderless_since.map_or(Duration::ZERO, |since| since.elapsed());
        let turn = turn(election, rank());
        let is_held_since = |since: Instant| held.as_ref().is_some_and(|(_, taken)| *taken >= since);
        let is_doubted = leaderless >= DOUBTED_AFTER && !leaderless_since.is_some_and(is_held_since);
        let wanted = match claim(&now, &own, held.is_some() && !is_doubted, leaderless, turn) {
            _ if now.active.is_none()
                && rivals.as_ref().is_some_and(|(_, heard)| heard.must_yield(Instant::now(), turn)) =>
            {
                false
            }
            Claim::Hold => true,
            // It would answer itself.
            Claim::HoldIfFree if held.is_some() || usable.borrow().is_none() => false,
            Claim::HoldIfFree => !is_served((address, port).into()).await,
            Claim::Leave => false,
        };
        match (&held, wanted) {
            (None, true) => match hold(&vip, &mut seat).await {
                Ok(new) => {
                    tracing::info!(%address, "acquired the VIP");
                    held = Some((new, Instant::now()));
                    said.clear();
                    let opened = Rivals::open(&vip).inspect_err(|error| {
                        tracing::warn!(error = %format!("{error:#}"), "cannot listen for other holders of the VIP");
                    });
                    rivals = opened.ok().map(|rivals| (rivals, Rivalry::default()));
                }
                Err(error) => {
                    let why = format!("{error:#}");
                    if why != said {
                        tracing::error!(%address, why, "cannot acquire the VIP");
                    }
                    said = why;
                }
            },
            (Some(_), false) => {
                tracing::info!(%address, "releasing the VIP");
                leaving.send_replace(Some(address));
                tokio::time::sleep(PARTING).await;
                held = None;
                if let Err(error) = seat.release() {
                    tracing::error!(error = %format!("{error:#}"), "cannot release the VIP");
                }
                leaving.send_replace(None);
            }
            (Some((announcer, _)), true) => announcer.announce(),
            (None, false) => {}
        }
        // Its turn may come earlier than the next announcement.
        let wait = leaderless_since.map(|since| (since + turn).saturating_duration_since(Instant::now()));
        let tick =
            tokio::time::sleep(wait.filter(|wait| !wait.is_zero()).unwrap_or(ANNOUNCE_EVERY).min(ANNOUNCE_EVERY));
        let answer = async {
            match &held {
                Some((announcer, _)) => announcer.answer().await,
                None => std::future::pending().await,
            }
        };
        let contested = async {
            let Some((rivals, rivalry)) = &mut rivals else { return std::future::pending().await };
            loop {
                rivals.heard().await;
                if rivalry.hear(Instant::now()) && held.is_some() {
                    tracing::error!(%address, "another host also holds the VIP; stop it, or give one of them another address");
                }
                // A leader keeps its pace: two that responded to each other's announcements would flood the link.
                if now.active.is_none() {
                    return;
                }
            }
        };
        tokio::select! {
            () = contested => {}
            changed = leadership.changed() => if changed.is_err() { return },
            () = tick => {}
            () = answer => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leadership(leader: Option<&str>, active: bool) -> Leadership {
        Leadership { leader: leader.map(Into::into), term: 1, active: active.then(state::LeaderId::default) }
    }

    #[test]
    fn the_leader_holds_it_and_nobody_else_does() {
        let (zero, turn) = (Duration::ZERO, turn(Duration::from_millis(180), 0));
        assert_eq!(claim(&leadership(Some("a"), true), "a", false, zero, turn), Claim::Hold);
        assert_eq!(claim(&leadership(Some("b"), false), "a", true, zero, turn), Claim::Leave);
        assert_eq!(claim(&leadership(Some("a"), false), "a", false, zero, turn), Claim::Leave, "not yet in office");
    }

    #[test]
    fn without_a_leader_it_stays_or_goes_to_the_first_that_looks() {
        let none = leadership(None, false);
        let ms = Duration::from_millis;
        let turn = |rank| turn(ms(180), rank);
        assert_eq!(claim(&none, "a", true, ms(9_000), turn(0)), Claim::Hold);
        assert_eq!(claim(&none, "a", false, ms(100), turn(0)), Claim::Leave, "an election may be on");
        assert_eq!(claim(&none, "a", false, ms(360), turn(0)), Claim::HoldIfFree);
        assert_eq!(claim(&none, "b", false, ms(500), turn(1)), Claim::Leave, "the first of them looks");
        assert_eq!(claim(&none, "b", false, ms(560), turn(1)), Claim::HoldIfFree);
        assert_eq!(claim(&none, "c", false, ms(760), turn(2)), Claim::HoldIfFree);
    }
}
