//! The parts of a layout, and the choice of layouts: by a seed, or so that every pair of values occurs.

use std::collections::BTreeSet;
use std::fmt;
use stdx::Rng;

/// Defines a part with its values.
macro_rules! part {
    ($(#[$doc:meta])* $name:ident { $($(#[$value_doc:meta])* $value:ident),* $(,)? }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name { $($(#[$value_doc])* $value),* }

        impl $name {
            const ALL: &[$name] = &[$($name::$value),*];
        }
    };
}

part!(Site {
    /// A private network that is routed without NAT. As the second site, it is the masters' own network.
    Lan,
    Public,
    /// Each host has a public address that a router translates, as on AWS, GCP and Oracle.
    OneToOne,
    Home,
    HomeHairpin,
    HomeRandomPorts,
    HomeRandomPortsHairpin,
});
part!(
    /// How the workers reach the masters. The virtual IP and the load balancer have three.
    Way { Direct, VirtualIp, PortForward, Balancer }
);
part!(
    /// Of the first master's host.
    Roles { MasterOnly, Both }
);
part!(
    /// With two in each family, a member joins with the one that the kernel does not choose.
    Addresses { One, Two }
);
part!(Families { Ipv4, Ipv6, Dual });
part!(
    /// How a public address is stated.
    Naming { ByAddress, ByName }
);
part!(
    /// Of the worker at the second site.
    Link { Clean, UdpBlocked, WireGuardDropped, Loss, SmallMtu, Slow }
);
part!(Event { SwitchOn, StoppedTunnel, MasterRestart, CaRotation });

impl Site {
    pub fn is_home(self) -> bool {
        !matches!(self, Site::Lan | Site::Public | Site::OneToOne)
    }

    pub fn has_hairpin(self) -> bool {
        matches!(self, Site::HomeHairpin | Site::HomeRandomPortsHairpin)
    }

    pub fn keeps_ports(self) -> bool {
        !matches!(self, Site::HomeRandomPorts | Site::HomeRandomPortsHairpin)
    }
}

impl Link {
    pub fn passes_udp(self) -> bool {
        self != Link::UdpBlocked
    }

    pub fn needs_relay(self) -> bool {
        matches!(self, Link::UdpBlocked | Link::WireGuardDropped | Link::Loss)
    }
}

/// The masters' site also has the worker `near`. The second site has the worker `far`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    pub sites: [Site; 2],
    pub way: Way,
    pub roles: Roles,
    pub addresses: Addresses,
    pub families: Families,
    pub naming: Naming,
    pub link: Link,
    pub event: Event,
}

type Pair = (String, String);

impl Layout {
    /// Takes each value by its position, which `choose` returns for the names of a part's values.
    fn of(mut choose: impl FnMut(&[String]) -> Option<usize>) -> Option<Layout> {
        fn take<T: Copy + fmt::Debug>(all: &[T], choose: &mut impl FnMut(&[String]) -> Option<usize>) -> Option<T> {
            all.get(choose(&Vec::from_iter(all.iter().map(|value| format!("{value:?}"))))?).copied()
        }
        Some(Layout {
            sites: [take(Site::ALL, &mut choose)?, take(Site::ALL, &mut choose)?],
            way: take(Way::ALL, &mut choose)?,
            roles: take(Roles::ALL, &mut choose)?,
            addresses: take(Addresses::ALL, &mut choose)?,
            families: take(Families::ALL, &mut choose)?,
            naming: take(Naming::ALL, &mut choose)?,
            link: take(Link::ALL, &mut choose)?,
            event: take(Event::ALL, &mut choose)?,
        })
    }

    /// Reads what `Display` writes.
    pub fn parse(text: &str) -> Option<Layout> {
        let mut words = text.split(',').map(str::trim);
        let layout = Layout::of(|names| words.next().and_then(|word| names.iter().position(|name| name == word)))?;
        (words.next().is_none() && layout.is_possible()).then_some(layout)
    }

    pub fn seeded(seed: u64) -> Layout {
        let mut rng = Rng::new(seed);
        loop {
            let drawn = Layout::of(|names| Some(rng.below(names.len() as u64) as usize));
            if let Some(layout) = drawn.filter(Layout::is_possible) {
                return layout;
            }
        }
    }

    /// Whether somebody could build it.
    fn is_possible(&self) -> bool {
        let [masters, second] = self.sites;
        match self.way {
            Way::Direct => !masters.is_home() || second == Site::Lan,
            // A cloud's network does not move an address.
            Way::VirtualIp => masters != Site::OneToOne,
            Way::PortForward => masters.is_home(),
            Way::Balancer => true,
        }
    }

    fn values(&self) -> [String; 9] {
        let Layout { sites: [first, second], way, roles, addresses, families, naming, link, event } = self;
        let values: [&dyn fmt::Debug; 9] = [first, second, way, roles, addresses, families, naming, link, event];
        values.map(|value| format!("{value:?}"))
    }

    fn pairs(&self) -> BTreeSet<Pair> {
        let values = BTreeSet::from_iter(self.values());
        let later = |first: &String| {
            Vec::from_iter(values.iter().filter(|second| *second > first).map(|second| (first.clone(), second.clone())))
        };
        values.iter().flat_map(later).collect()
    }

    /// Layouts in which every possible pair of values occurs. Each is the best of many for the pairs that remain.
    pub fn covering() -> Vec<Layout> {
        const N_CANDIDATES: u64 = 2_000;
        let candidates = Vec::from_iter((0..N_CANDIDATES).map(Layout::seeded).map(|layout| (layout, layout.pairs())));
        let mut missing = BTreeSet::from_iter(candidates.iter().flat_map(|(_, pairs)| pairs));
        let mut chosen = Vec::new();
        while !missing.is_empty() {
            let gain = |pairs: &BTreeSet<Pair>| pairs.iter().filter(|pair| missing.contains(pair)).count();
            let Some((layout, pairs)) = candidates.iter().max_by_key(|(_, pairs)| gain(pairs)) else { break };
            missing.retain(|pair| !pairs.contains(*pair));
            chosen.push(*layout);
        }
        chosen
    }
}

impl fmt::Display for Layout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.values().join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_covering_layouts_have_every_pair_of_other_seeds() {
        let covering = Layout::covering();
        let covered = BTreeSet::from_iter(covering.iter().flat_map(Layout::pairs));
        for layout in (10_000..12_000).map(Layout::seeded) {
            assert!(layout.pairs().is_subset(&covered), "{layout}");
            assert_eq!(Layout::parse(&layout.to_string()), Some(layout));
        }
        assert!(covering.len() <= 45, "{} layouts", covering.len());
    }
}
