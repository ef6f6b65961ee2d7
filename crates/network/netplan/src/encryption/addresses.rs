//! Decides what happens to a pod's packets for each address of another node: they are tunneled, dropped, or left alone.
//!
//! A worker can report any address, so an address is tunneled only with evidence that the node has it. Without evidence it is
//! dropped. The exception is a private IPv4 address behind NAT, which can belong to a printer at this node's site.
//! A public address that several hosts may share is left alone too.

use super::Inputs;
use crate::model::Node;
use mesh::Phase;
use mesh::config::Config;
use mesh::status::{Exception, Reason};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// A worker has at most one address in each family.
pub(super) const ADDRESSES_MAX: usize = 2;

/// The evidence that an address belongs to a node, from weakest to strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Evidence {
    /// The masters see the node in the other family, so they cannot check this address. The node may send from it and
    /// gets its replies, but new connections to it are dropped.
    OtherFamily,
    Seen,
    /// The node has responded to a challenge that this node sent to the address.
    Proven,
}

/// What this node does with one address.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Claim<'a> {
    Tunneled(&'a str),
    /// `has_key` is false if none of the nodes that list the address could decrypt a packet.
    Dropped {
        has_key: bool,
    },
}

#[derive(Default)]
pub(super) struct Addresses<'a> {
    /// It includes the addresses of this node.
    pub(super) claims: BTreeMap<IpAddr, Claim<'a>>,
    /// The addresses of other nodes that are not tunneled to them.
    pub(super) exceptions: Vec<Exception>,
    /// Those of the exceptions that are tunneled for replies only.
    pub(super) replies_only: BTreeSet<IpAddr>,
}

/// One address of one node, with its evidence or the reason why it has none.
struct Listing<'a> {
    name: &'a str,
    evidence: Result<Evidence, Reason>,
}

/// Whether hosts at different sites can have this address. Unique local IPv6 addresses have a random prefix.
pub fn is_site_local(address: IpAddr) -> bool {
    address.is_ipv4() && mesh::is_private(address)
}

impl<'a> Inputs<'a> {
    fn link_of(&self, address: IpAddr) -> Option<usize> {
        self.links.iter().position(|link| link.network.contains(&address))
    }

    /// For an `InternalIP`.
    fn evidence(&self, name: &str, node: &Node, address: IpAddr) -> Result<Evidence, Reason> {
        let Some(seen_at) = node.tunnel.map(|identity| identity.seen_at) else {
            // The node is about to publish its key, and nothing is sent through the tunnel yet.
            return if self.phase == Phase::Accepting { Ok(Evidence::Seen) } else { Err(Reason::NoKey) };
        };
        if self.known.proven.contains(&(name.into(), address)) {
            return Ok(Evidence::Proven);
        }
        let is_ambiguous = node.is_behind_nat() && is_site_local(address);
        if address == seen_at {
            return Ok(Evidence::Seen);
        }
        if address.is_ipv4() != seen_at.is_ipv4() && !is_ambiguous {
            return Ok(Evidence::OtherFamily);
        }
        let links = self.link_of(seen_at).zip(self.link_of(address));
        let shares_nat =
            self.own.tunnel.is_some_and(|own| own.seen_at == seen_at) || self.own.public.contains(&seen_at);
        if node.is_unconfirmed() && (shares_nat || links.is_some_and(|(one, other)| one != other)) {
            // The address is at this site, so a challenge can reach it.
            return Err(Reason::Unproven);
        }
        // With both on one link, a load balancer or a router of this site translates the session of a neighbour.
        if is_ambiguous && links.is_none() { Err(Reason::BehindNat) } else { Err(Reason::Unproven) }
    }

    fn listings(&self, config: &Config) -> BTreeMap<IpAddr, Vec<Listing<'a>>> {
        let sightings =
            |node: &Node| node.tunnel.into_iter().flat_map(|one| [Some(one.seen_at), one.also_at]).flatten();
        let mut n_seen_at = BTreeMap::<IpAddr, usize>::new();
        for address in self.cluster.nodes.values().flat_map(sightings) {
            *n_seen_at.entry(address).or_default() += 1;
        }
        let mut listings = BTreeMap::<IpAddr, Vec<Listing>>::new();
        for (name, node) in &self.cluster.nodes {
            let mut own =
                BTreeMap::from_iter(node.public.iter().take(ADDRESSES_MAX).map(|ip| (*ip, Err(Reason::Public))));
            // Many nodes can share the address of a router or a load balancer.
            for address in sightings(node).filter(|address| n_seen_at.get(address) == Some(&1)) {
                if node.has(address) || node.public.contains(&address) {
                    own.insert(address, Ok(Evidence::Seen));
                }
            }
            own.extend(
                node.addresses
                    .iter()
                    .take(ADDRESSES_MAX)
                    .map(|address| (*address, self.evidence(name, node, *address))),
            );
            for (address, evidence) in own.into_iter().filter(|(address, _)| config.is_outer(*address)) {
                listings.entry(address).or_default().push(Listing { name, evidence });
            }
        }
        listings
    }

    pub(super) fn addresses(&self, config: &Config) -> Addresses<'a> {
        let mut addresses = Addresses::default();
        for (address, listings) in self.listings(config) {
            let claim = claim(&listings);
            addresses.claims.extend(claim.map(|claim| (address, claim)));
            if self.has_address(address) {
                continue;
            }
            for listing in listings.iter().filter(|listing| listing.name != self.name) {
                let reason = match (claim, listing.evidence) {
                    (Some(Claim::Tunneled(owner)), Ok(Evidence::OtherFamily)) if owner == listing.name => {
                        addresses.replies_only.insert(address);
                        Reason::Unproven
                    }
                    (Some(Claim::Tunneled(owner)), _) if owner == listing.name => continue,
                    (Some(Claim::Tunneled(_)), _) => Reason::OtherNode,
                    (_, Err(reason)) if reason.is_dropped() == claim.is_some() => reason,
                    _ => Reason::Contested,
                };
                addresses.exceptions.push(Exception { node: listing.name.into(), address, reason });
            }
        }
        addresses
    }
}

/// `None` if the address is left alone.
fn claim<'a>(listings: &[Listing<'a>]) -> Option<Claim<'a>> {
    let Some(best) = listings.iter().filter_map(|listing| listing.evidence.ok()).max() else {
        let reasons = Vec::from_iter(listings.iter().filter_map(|listing| listing.evidence.err()));
        let has_key = reasons.contains(&Reason::Unproven);
        return reasons.iter().any(|reason| reason.is_dropped()).then_some(Claim::Dropped { has_key });
    };
    let owners = BTreeSet::from_iter(listings.iter().filter(|one| one.evidence == Ok(best)).map(|one| one.name));
    match owners.first() {
        Some(owner) if owners.len() == 1 => Some(Claim::Tunneled(owner)),
        _ => Some(Claim::Dropped { has_key: true }),
    }
}
