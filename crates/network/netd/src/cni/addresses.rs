//! The addresses of this node's pods, in the files of the CNI plugin `host-local`, so that either can take over from the
//! other. A file is named after its address, and holds the IDs of the sandbox and of its interface.

use ipnet::IpNet;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

pub(super) struct Addresses {
    dir: PathBuf,
    /// The sandbox that holds each address.
    holders: BTreeMap<IpAddr, String>,
}

fn next(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(v4) => Ipv4Addr::from_bits(v4.to_bits().wrapping_add(1)).into(),
        IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits().wrapping_add(1)).into(),
    }
}

pub(crate) fn gateway(subnet: IpNet) -> IpAddr {
    next(subnet.network())
}

impl Addresses {
    pub(super) fn load(dir: PathBuf) -> io::Result<Addresses> {
        std::fs::create_dir_all(&dir)?;
        let mut holders = BTreeMap::new();
        for entry in std::fs::read_dir(&dir)? {
            let entry = entry?;
            let Ok(address) = entry.file_name().to_string_lossy().parse() else { continue };
            let text = String::from_utf8_lossy(&std::fs::read(entry.path())?).into_owned();
            // A power failure can leave a file without its contents. It has also ended the sandbox.
            if let Some(sandbox) = text.lines().next().filter(|line| !line.starts_with('\0')) {
                holders.insert(address, sandbox.into());
            } else {
                std::fs::remove_file(entry.path())?;
            }
        }
        Ok(Addresses { dir, holders })
    }

    pub(super) fn of(&self, sandbox: &str) -> Vec<IpAddr> {
        self.holders.iter().filter(|(_, holder)| *holder == sandbox).map(|(address, _)| *address).collect()
    }

    /// Takes the addresses in turn, so that a released one is reused as late as possible.
    pub(super) fn reserve(&mut self, sandbox: &str, range: usize, subnet: IpNet) -> io::Result<IpAddr> {
        let last_file = self.dir.join(format!("last_reserved_ip.{range}"));
        let last = std::fs::read_to_string(&last_file).ok().and_then(|text| text.trim().parse().ok());
        let first = next(gateway(subnet));
        let is_usable = |address: &IpAddr| subnet.contains(address) && (first..subnet.broadcast()).contains(address);
        let from =
            |start: IpAddr| std::iter::successors(Some(start), |address| Some(next(*address))).take_while(is_usable);
        let mut candidates = from(last.map_or(first, next)).chain(from(first));
        let Some(address) = candidates.find(|address| !self.holders.contains_key(address)) else {
            return Err(io::Error::other(format!("all addresses of the node's subnet {subnet} are in use")));
        };
        std::fs::write(&last_file, address.to_string())?;
        std::fs::write(self.dir.join(address.to_string()), format!("{sandbox}\r\n{}", super::link::INTERFACE))?;
        self.holders.insert(address, sandbox.into());
        Ok(address)
    }

    pub(super) fn release_all(&mut self) -> io::Result<()> {
        let sandboxes = Vec::from_iter(self.holders.values().cloned());
        sandboxes.iter().try_for_each(|sandbox| self.release(sandbox))
    }

    pub(super) fn release(&mut self, sandbox: &str) -> io::Result<()> {
        for address in self.of(sandbox) {
            match std::fs::remove_file(self.dir.join(address.to_string())) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => self.holders.remove(&address),
            };
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reservations_of_host_local_are_continued() {
        let dir = tempfile::tempdir().unwrap();
        let files = [("10.0.0.3", "old\r\neth0"), ("10.0.0.5", ""), ("last_reserved_ip.0", "10.0.0.3"), ("lock", "")];
        for (name, text) in files {
            std::fs::write(dir.path().join(name), text).unwrap();
        }
        let (mut addresses, subnet) = (Addresses::load(dir.path().into()).unwrap(), "10.0.0.0/29".parse().unwrap());
        assert!(!dir.path().join("10.0.0.5").exists());
        let taken = ["a", "b", "c", "d"].map(|sandbox| addresses.reserve(sandbox, 0, subnet).unwrap().to_string());
        assert_eq!(taken, ["10.0.0.4", "10.0.0.5", "10.0.0.6", "10.0.0.2"]);
        assert!(addresses.reserve("e", 0, subnet).unwrap_err().to_string().contains("10.0.0.0/29"));
        addresses.release("old").unwrap();
        let mut addresses = Addresses::load(dir.path().into()).unwrap();
        assert_eq!(addresses.reserve("e", 0, subnet).unwrap().to_string(), "10.0.0.3");
        assert_eq!(std::fs::read_to_string(dir.path().join("10.0.0.3")).unwrap(), "e\r\neth0");
        assert_eq!(addresses.reserve("e", 1, "fd00::/64".parse().unwrap()).unwrap().to_string(), "fd00::2");
    }

    #[test]
    fn the_addresses_of_forgotten_sandboxes_return_and_are_reused_last() {
        let (dir, subnet) = (tempfile::tempdir().unwrap(), "10.0.0.0/29".parse().unwrap());
        let mut addresses = Addresses::load(dir.path().into()).unwrap();
        for sandbox in ["a", "b", "c"] {
            addresses.reserve(sandbox, 0, subnet).unwrap();
        }
        addresses.release_all().unwrap();
        let mut addresses = Addresses::load(dir.path().into()).unwrap();
        let taken = ["d", "e", "f"].map(|sandbox| addresses.reserve(sandbox, 0, subnet).unwrap().to_string());
        assert_eq!(taken, ["10.0.0.5", "10.0.0.6", "10.0.0.2"]);
    }
}
