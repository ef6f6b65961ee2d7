//! Bounds the connections that have not presented credentials yet. A new one is always accepted.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::oneshot;

#[derive(Clone)]
pub struct Unauthenticated(Arc<Mutex<State>>);

struct State {
    /// By client, and then in the order of arrival. Dropping a sender displaces its connection.
    by_client: BTreeMap<IpAddr, BTreeMap<u64, oneshot::Sender<()>>>,
    n_free: usize,
    n_accepted: u64,
}

/// A connection counts until this is dropped.
pub struct Ticket {
    state: Arc<Mutex<State>>,
    client: IpAddr,
    number: u64,
    displaced: oneshot::Receiver<()>,
}

impl State {
    fn remove(&mut self, client: IpAddr, number: u64) {
        let Some(connections) = self.by_client.get_mut(&client) else { return };
        if connections.remove(&number).is_some() {
            self.n_free += 1;
        }
        if connections.is_empty() {
            self.by_client.remove(&client);
        }
    }

    fn displace_one(&mut self) -> Option<()> {
        let oldest = |connections: &BTreeMap<u64, _>| connections.keys().next().copied();
        let clients = self.by_client.iter();
        let (client, connections) = clients.max_by_key(|(_, own)| (own.len(), std::cmp::Reverse(oldest(own))))?;
        self.remove(*client, oldest(connections)?);
        Some(())
    }
}

impl Unauthenticated {
    pub fn new(total_max: usize) -> Unauthenticated {
        Unauthenticated(Arc::new(Mutex::new(State { by_client: BTreeMap::new(), n_free: total_max, n_accepted: 0 })))
    }

    /// At the limit, this displaces the oldest connection of the client that has the most.
    pub fn accept(&self, address: IpAddr) -> Ticket {
        let (client, (sender, displaced), mut state) = (crate::client_of(address), oneshot::channel(), self.0.lock());
        if state.n_free == 0 {
            state.displace_one();
        }
        state.n_free = state.n_free.saturating_sub(1);
        state.n_accepted += 1;
        let number = state.n_accepted;
        state.by_client.entry(client).or_default().insert(number, sender);
        Ticket { state: self.0.clone(), client, number, displaced }
    }
}

impl Ticket {
    /// The result of `work`, or `None` if the connection is displaced first.
    pub async fn unless_displaced<T>(mut self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            result = work => Some(result),
            _ = &mut self.displaced => None,
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.state.lock().remove(self.client, self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn idle_connections_displace_each_other_and_not_another_client() {
        let connections = Unauthenticated::new(4);
        let accept = |last: u8| connections.accept([192, 0, 2, last].into());
        let is_open = |ticket: Ticket| ticket.unless_displaced(std::future::pending::<()>()).now_or_never().is_none();
        let first = accept(1);
        let idle = Vec::from_iter((0..6).map(|_| accept(2)));
        assert!(is_open(first));
        assert_eq!(Vec::from_iter(idle.into_iter().map(is_open)), [false, false, false, true, true, true]);
        assert_eq!(connections.0.lock().n_free, 4);
    }
}
