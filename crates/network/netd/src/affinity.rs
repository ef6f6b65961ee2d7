//! Carries the clients of `sessionAffinity: ClientIP` across a replacement of the tables.

use crate::nft_netlink::{Element, Reader};
use netplan::nft::{Family, TABLE};

fn restore(family: Family, set: &str, clients: &[Element]) -> Option<String> {
    // An element without a timeout would stay forever.
    let live = clients.iter().filter(|client| client.expires_in_ms > 0);
    let elements =
        Vec::from_iter(live.map(|one| format!("{} timeout {}s", one.address, one.expires_in_ms.div_ceil(1_000))));
    (!elements.is_empty()).then(|| format!("add element {family} {TABLE} {set} {{ {} }}\n", elements.join(", ")))
}

/// The commands that add the current clients to these sets.
pub(crate) async fn save(sets: Vec<(Family, String)>) -> std::io::Result<String> {
    if sets.is_empty() {
        return Ok(String::new());
    }
    let read = move || {
        let mut reader = Reader::default();
        let commands = |(family, set): &(Family, String)| {
            Ok(restore(*family, set, &reader.elements(*family, set)?).unwrap_or_default())
        };
        sets.iter().map(commands).collect()
    };
    tokio::task::spawn_blocking(read).await?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_keeps_its_remaining_time() {
        let client = |expires_in_ms| Element { address: [192, 0, 2, 1].into(), expires_in_ms };
        let script = restore(Family::V4, "s", &[client(1_200), client(0)]);
        assert_eq!(script.unwrap(), "add element ip balsa s { 192.0.2.1 timeout 2s }\n");
        assert_eq!(restore(Family::V4, "s", &[client(0)]), None);
    }
}
