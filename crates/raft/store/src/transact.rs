//! The loop that reads the state, decides on a transaction, proposes it, and starts again if its preconditions fail.

use crate::{Error, Store};
use state::{Outcome, Refusal, Txn, View};
use std::time::Duration;

/// The state on which the first attempt decides. Every later attempt makes a linearizable read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirstRead {
    Linearizable,
    /// This master's newest state, which saves a round trip. The preconditions reject a stale write. A decision to fail,
    /// or to write nothing, has no preconditions, so it is made again in the next attempt.
    Local,
}

/// The input of one decision.
pub struct Attempt<'a> {
    pub view: &'a View,
    /// Why the preceding attempt's transaction was rejected, if it had one.
    pub refusal: Option<Refusal>,
}

#[derive(Debug, thiserror::Error)]
pub enum Failure<E> {
    #[error(transparent)]
    Decision(E),
    #[error(transparent)]
    Store(#[from] Error),
    /// Nothing was written.
    #[error("too many concurrent changes")]
    Contended,
}

impl Store {
    /// Commits the transaction that `decide` returns, and returns the value that came with it. A transaction without
    /// operations is not proposed. `pauses` has the wait before each repetition, and so limits their number.
    ///
    /// A proposal whose outcome is unknown is not repeated.
    pub async fn transact<T, E>(
        &self,
        first_read: FirstRead,
        mut pauses: impl Iterator<Item = Duration>,
        mut decide: impl FnMut(Attempt<'_>) -> Result<(Txn, T), E>,
    ) -> Result<T, Failure<E>> {
        let mut is_linearizable = first_read == FirstRead::Linearizable;
        let mut refusal = None;
        loop {
            let view = if is_linearizable { self.read().await? } else { self.view() };
            let decision = decide(Attempt { view: &view, refusal: refusal.take() });
            // While a view is held, each change to the state copies the parts that it touches.
            drop(view);
            match decision {
                Ok((txn, value)) if !txn.ops.is_empty() => match self.propose(txn).await? {
                    Outcome::Applied(_) => return Ok(value),
                    Outcome::Refused(why) => refusal = Some(why),
                },
                Ok((_, value)) if is_linearizable => return Ok(value),
                Err(error) if is_linearizable => return Err(Failure::Decision(error)),
                Ok(_) | Err(_) => {}
            }
            let pause = pauses.next().ok_or(Failure::Contended)?;
            if !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
            is_linearizable = true;
        }
    }
}

/// The pauses of up to `n_repetitions` that follow each other at once.
pub fn at_once(n_repetitions: usize) -> impl Iterator<Item = Duration> {
    std::iter::repeat_n(Duration::ZERO, n_repetitions)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryProposer;
    use objects::{Key, json, record, registry};
    use state::Op;

    fn creation(name: &str) -> Txn {
        let object = record::encode(&json!({"metadata": {"name": name, "uid": name}}));
        Txn { ops: vec![Op::Create { key: Key::new(registry::NODE, "", name), object }], ..Txn::default() }
    }

    /// Makes these decisions in turn, with two repetitions at most: `fail`, `nothing`, or the name of a node to create.
    /// The node `taken` exists. Returns the decisions, with `!` after one that followed a refusal, and the result.
    async fn run(first_read: FirstRead, decisions: &[&'static str]) -> String {
        let store = MemoryProposer::store();
        store.propose(creation("taken")).await.unwrap();
        let mut made = Vec::new();
        let decide = |attempt: Attempt| {
            let decision = decisions[made.len()];
            made.push(format!("{decision}{}", if attempt.refusal.is_some() { "!" } else { "" }));
            match decision {
                "fail" => Err("failed"),
                "nothing" => Ok((Txn::default(), decision)),
                name => Ok((creation(name), decision)),
            }
        };
        let result = store.transact(first_read, at_once(2), decide).await;
        format!("{}: {result:?}, {} nodes", made.join(" "), store.view().n_objects())
    }

    #[tokio::test]
    async fn a_rejected_transaction_is_decided_again_up_to_the_limit() {
        assert_eq!(run(FirstRead::Local, &["new"]).await, r#"new: Ok("new"), 2 nodes"#);
        assert_eq!(run(FirstRead::Local, &["taken", "new"]).await, r#"taken new!: Ok("new"), 2 nodes"#);
        assert_eq!(run(FirstRead::Local, &["taken"; 9]).await, "taken taken! taken!: Err(Contended), 1 nodes");
    }

    #[tokio::test]
    async fn only_a_linearizable_read_can_end_without_a_write() {
        assert_eq!(run(FirstRead::Local, &["nothing", "new"]).await, r#"nothing new: Ok("new"), 2 nodes"#);
        assert_eq!(run(FirstRead::Local, &["fail", "nothing"]).await, r#"fail nothing: Ok("nothing"), 1 nodes"#);
        assert_eq!(run(FirstRead::Linearizable, &["nothing"]).await, r#"nothing: Ok("nothing"), 1 nodes"#);
        assert_eq!(run(FirstRead::Linearizable, &["fail"]).await, r#"fail: Err(Decision("failed")), 1 nodes"#);
    }
}
