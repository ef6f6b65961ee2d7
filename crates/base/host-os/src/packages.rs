//! The command that installs packages, in the terms of this host's distribution.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Manager {
    Apt,
    Dnf,
    Zypper,
    Apk,
    Pacman,
    Unknown,
}

/// Debian's name of each package that is named differently elsewhere, and its names for dnf, zypper, apk and pacman.
const NAMES: [(&str, [&str; 4]); 11] = [
    ("busybox-static", ["busybox", "busybox-static", "busybox-static", "busybox"]),
    ("containernetworking-plugins", ["containernetworking-plugins", "cni-plugins", "cni-plugins", "cni-plugins"]),
    ("g++", ["gcc-c++", "gcc-c++", "g++", "gcc"]),
    ("iproute2", ["iproute", "iproute2", "iproute2", "iproute2"]),
    ("libc6-dev", ["glibc-static libstdc++-static", "glibc-devel-static", "musl-dev", "glibc"]),
    ("libclang-dev", ["clang-devel", "clang-devel", "clang-dev", "clang"]),
    ("libjemalloc-dev", ["jemalloc-devel", "jemalloc-devel", "jemalloc-dev", "jemalloc"]),
    ("mount", ["util-linux", "util-linux", "util-linux", "util-linux"]),
    ("nfs-common", ["nfs-utils", "nfs-client", "nfs-utils", "nfs-utils"]),
    ("procps", ["procps-ng", "procps", "procps-ng", "procps-ng"]),
    ("rpm", ["rpm-build", "rpm-build", "rpm", "rpm-tools"]),
];

impl Manager {
    pub fn of_host() -> Manager {
        std::fs::read_to_string("/etc/os-release").map_or(Manager::Unknown, |text| Manager::of(&text))
    }

    /// `text` has the format of os-release(5).
    fn of(text: &str) -> Manager {
        let values = text.lines().filter_map(|line| line.strip_prefix("ID=").or(line.strip_prefix("ID_LIKE=")));
        let known = values.flat_map(|value| value.split([' ', '"', '\''])).find_map(|id| match id {
            "debian" | "ubuntu" => Some(Manager::Apt),
            "fedora" | "rhel" | "centos" => Some(Manager::Dnf),
            "suse" | "opensuse" => Some(Manager::Zypper),
            "alpine" => Some(Manager::Apk),
            "arch" => Some(Manager::Pacman),
            _ => None,
        });
        known.unwrap_or(Manager::Unknown)
    }

    fn name(self, debian: &str) -> &str {
        let Some((_, [dnf, zypper, apk, pacman])) = NAMES.iter().find(|(name, _)| *name == debian) else {
            return debian;
        };
        match self {
            Manager::Apt | Manager::Unknown => debian,
            Manager::Dnf => dnf,
            Manager::Zypper => zypper,
            Manager::Apk => apk,
            Manager::Pacman => pacman,
        }
    }

    /// An instruction such as "run `dnf install iproute`", for packages that are given by Debian's names.
    pub fn advice(self, packages: &[&str]) -> String {
        let mut names = Vec::from_iter(packages.iter().map(|package| self.name(package)));
        names.dedup();
        let names = names.join(" ");
        let command = match self {
            Manager::Apt => "apt-get install",
            Manager::Dnf => "dnf install",
            Manager::Zypper => "zypper install",
            Manager::Apk => "apk add",
            Manager::Pacman => "pacman -S",
            Manager::Unknown => return format!("install this distribution's packages of {names}"),
        };
        format!("run `{command} {names}`")
    }
}

/// [`Manager::advice`] for this host.
pub fn advice(packages: &[&str]) -> String {
    Manager::of_host().advice(packages)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_names_the_hosts_package_manager_and_its_packages() {
        for (release, expected) in [
            ("ID=linuxmint\nID_LIKE=\"ubuntu debian\"", "run `apt-get install iproute2 runc`"),
            ("VERSION_ID=9\nID=\"rocky\"\nID_LIKE=\"rhel centos fedora\"", "run `dnf install iproute runc`"),
            ("ID=\"opensuse-leap\"\nID_LIKE=\"suse opensuse\"", "run `zypper install iproute2 runc`"),
            ("ID=alpine", "run `apk add iproute2 runc`"),
            ("ID=manjaro\nID_LIKE=arch", "run `pacman -S iproute2 runc`"),
            ("ID=nixos", "install this distribution's packages of iproute2 runc"),
        ] {
            assert_eq!(Manager::of(release).advice(&["iproute2", "runc"]), expected);
        }
    }
}
