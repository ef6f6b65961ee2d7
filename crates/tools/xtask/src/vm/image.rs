//! The disks of the virtual machines, which have Debian 13 and a console.

use crate::{binary, setup, step};
use anyhow::Result;
use std::ffi::OsStr;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::{Path, PathBuf};
use std::process::Command;
use testkit::dev::output;

const PACKAGES: &str = "linux-image-cloud-amd64,tiny-initramfs,systemd,systemd-sysv,udev,dbus,kmod,iproute2,nftables,\
                        containerd,runc,crun,containernetworking-plugins,nfs-common,nfs-kernel-server,busybox-static,\
                        procps,ca-certificates,xfsprogs,e2fsprogs,restic,rsync";

const STATIC_NETWORK: &str = "# On a busy host, systemd stops waiting for the device.
until ip link set eth0 up; do sleep 1; done
ip address add 10.0.2.15/24 dev eth0
ip route add default via 10.0.2.2
";

/// Runs each line from the second serial port, and ends its output with a line `END ID STATUS`.
const CONSOLE: &str = r#"exec </dev/ttyS1 >/dev/ttyS1 2>&1
stty raw -echo
while read -r id line; do
    sh -c "$line" </dev/null
    printf '\nEND %s %s\n' "$id" $?
done
"#;

const CONSOLE_UNIT: &str = "[Unit]
Wants=sys-subsystem-net-devices-eth0.device
After=sys-subsystem-net-devices-eth0.device
Before=network-online.target
[Service]
ExecStart=/usr/local/bin/console
[Install]
WantedBy=multi-user.target
";

/// Debian's files, which are cached. `hook` runs inside them. `DEBIAN_MIRROR` selects a mirror.
pub(super) fn base(variant: &str, packages: &str, hook: &str) -> Result<PathBuf> {
    let recipe = BuildHasherDefault::<DefaultHasher>::default().hash_one((variant, packages, hook));
    let path = setup::cache()?.join(format!("debian-13-vm-{recipe:x}.tar"));
    if !path.exists() {
        std::fs::create_dir_all(setup::cache()?)?;
        let partial = path.with_extension("partial.tar");
        let mut command = Command::new("mmdebstrap");
        command.args(["--variant", variant, "--include", packages, "--chrooted-customize-hook", hook, "trixie"]);
        step("building Debian 13", "about 3 min, once", command.arg(&partial).args(std::env::var_os("DEBIAN_MIRROR")))?;
        std::fs::rename(partial, &path)?;
    }
    Ok(path)
}

fn shell(dir: &Path, script: &str, arguments: &[impl AsRef<OsStr>]) -> Result<()> {
    output(Command::new("sh").args(["-ec", script, "sh"]).args(arguments).current_dir(dir), "").map(drop)
}

/// Unpacks `base` into `dir/root`, and adds the console, which first runs `prelude`, and the libraries of `programs`.
pub(super) fn unpack(dir: &Path, base: &Path, programs: &[PathBuf], prelude: &str) -> Result<()> {
    std::fs::write(dir.join("console"), format!("#!/bin/sh\n{prelude}{CONSOLE}"))?;
    std::fs::write(dir.join("console.service"), CONSOLE_UNIT)?;
    let script = r#"
        mkdir root && tar -xf "$1" -C root && shift
        # A binary that links RocksDB dynamically needs libraries that Debian lacks.
        for library in $(ldd "$@" | awk '$3 ~ "^/" && $3 !~ "^/(usr/)?lib" {print $3}'); do cp --parents "$library" root; done
        install console root/usr/local/bin && cp console.service root/etc/systemd/system
        chroot root systemctl enable console"#;
    shell(dir, script, &[&[base.to_owned()], programs].concat())
}

/// Turns `dir/root` into `disk.img`, `vmlinuz` and `initrd.img`.
pub(super) fn pack(dir: &Path, size: &str) -> Result<()> {
    shell(
        dir,
        r#"cp -L root/vmlinuz root/initrd.img . && mke2fs -q -t ext4 -d root disk.img "$1" && rm -r root"#,
        &[size],
    )
}

/// Writes the disk of a worker into `dir`, which has the file `busybox.tar`.
pub(super) fn build(dir: &Path) -> Result<()> {
    let package = crate::package::build_deb(&binary(), &dir.join("package"))?;
    unpack(dir, &base("minbase", PACKAGES, "true")?, &[binary()], STATIC_NETWORK)?;
    let script = r#"
        cp "$1" root/tmp/balsa.deb && chroot root dpkg -i /tmp/balsa.deb && cp busybox.tar root/root
        chroot root systemctl disable containerd nfs-server nftables
        echo vm > root/etc/hostname && : > root/etc/resolv.conf"#;
    shell(dir, script, &[package])?;
    pack(dir, "4G")
}
