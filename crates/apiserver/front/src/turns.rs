//! When a watcher has to look: what every face goes by that carries a watch on.

use objects::{KindId, Revision, Status};
use state::View;
use std::time::Duration;
use store::Store;
use tokio::sync::watch;
use tokio::time::Instant;

/// How often a watcher hears its position, whatever it is shown: a fraction of the history's 5 minutes.
pub const POSITION_EVERY: Duration = Duration::from_secs(10);

/// A reader that takes nothing for so long is given up: what waits for it stays in memory, however old. As long as the
/// history's age: it may have to list again anyway.
pub const READER_MAX: Duration = Duration::from_secs(5 * 60);

/// The last word to a reader that is given up. After a plain end it would resume from the last object that it was shown,
/// and never hear of older ones that were still to come.
pub fn left_behind() -> Status {
    Status::new(410, "Expired", "the watch was closed before the client read all events; list again")
}

/// What a watcher does next.
pub enum Turn {
    /// Look at this: something of the kind has changed, or the position has gone on meanwhile.
    Look(View),
    /// Leave, and resume at another master: this one hears from no leader.
    Leaderless,
    /// This master ends.
    Over,
}

/// The turns of one watcher of a kind.
pub struct Turns {
    store: Store,
    changed: watch::Receiver<Revision>,
    is_first: bool,
    /// Not put off by changes that the watch does not show: its position has to stay within the history.
    position_due: Instant,
}

impl Turns {
    /// The first is at once. The position is due at `position_due`, and every 10 s from then on.
    pub fn new(store: &Store, kind: KindId, position_due: Instant) -> Turns {
        Turns { store: store.clone(), changed: store.watch(kind), is_first: true, position_due }
    }

    /// The next turn. One that is given up (a time-out, a `select!`) is not lost.
    pub async fn next(&mut self) -> Turn {
        if !self.is_first {
            tokio::select! {
                news = self.changed.changed() => if news.is_err() { return Turn::Over },
                () = tokio::time::sleep_until(self.position_due) => {}
                () = self.store.leaderless() => return Turn::Leaderless,
            }
        }
        self.is_first = false;
        // Marked as seen before the view is taken: a change in between is another turn.
        self.changed.borrow_and_update();
        Turn::Look(self.store.view())
    }

    /// Whether the watcher is to be told its position now, after what it was shown in this turn.
    pub fn is_position_due(&mut self) -> bool {
        let now = Instant::now();
        let is_due = now >= self.position_due;
        if is_due {
            self.position_due = now + POSITION_EVERY;
        }
        is_due
    }
}
