//! The disk of the virtual machine: Debian 13 with the package installed.

use crate::dev::output;
use crate::{binary, setup, step};
use anyhow::Result;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::{Path, PathBuf};
use std::process::Command;

const PACKAGES: &str = "linux-image-cloud-amd64,tiny-initramfs,systemd,systemd-sysv,udev,dbus,kmod,iproute2,nftables,\
                        containerd,runc,crun,containernetworking-plugins,nfs-common,nfs-kernel-server,busybox-static,\
                        procps,ca-certificates,xfsprogs,e2fsprogs,restic";

/// Runs each line from the second serial port, and ends its output with a line `END ID STATUS`.
const CONSOLE: &str = r#"#!/bin/sh
# On a busy host, systemd stops waiting for the device.
until ip link set eth0 up; do sleep 1; done
ip address add 10.0.2.15/24 dev eth0
ip route add default via 10.0.2.2
exec </dev/ttyS1 >/dev/ttyS1 2>&1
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

/// Debian's files, which are cached. `DEBIAN_MIRROR` selects a mirror.
fn base() -> Result<PathBuf> {
    let packages = BuildHasherDefault::<DefaultHasher>::default().hash_one(PACKAGES);
    let path = setup::cache()?.join(format!("debian-13-vm-{packages:x}.tar"));
    if !path.exists() {
        std::fs::create_dir_all(setup::cache()?)?;
        let partial = path.with_extension("partial.tar");
        let mut command = Command::new("mmdebstrap");
        command.args(["--variant=minbase", "--include", PACKAGES, "trixie"]).arg(&partial);
        step("building Debian 13", "about 3 min, once", command.args(std::env::var_os("DEBIAN_MIRROR")))?;
        std::fs::rename(partial, &path)?;
    }
    Ok(path)
}

/// Writes `disk.img`, `vmlinuz` and `initrd.img` into `dir`, which has the file `busybox.tar`.
pub(super) fn build(dir: &Path) -> Result<()> {
    let [package, _] = crate::package::build(&binary(), &dir.join("package"))?;
    std::fs::write(dir.join("console"), CONSOLE)?;
    std::fs::write(dir.join("console.service"), CONSOLE_UNIT)?;
    let script = r#"
        mkdir root && tar -xf "$1" -C root
        cp "$2" root/tmp/balsa.deb && chroot root dpkg -i /tmp/balsa.deb
        # A binary that is linked with ROCKSDB_LIB_DIR needs those libraries.
        for library in $(ldd "$3" | awk '$3 ~ "^/" && $3 !~ "^/(usr/)?lib" {print $3}'); do cp --parents "$library" root; done
        install console root/usr/local/bin && cp console.service root/etc/systemd/system && cp busybox.tar root/root
        chroot root systemctl enable console
        chroot root systemctl disable containerd nfs-server nftables
        echo vm > root/etc/hostname && : > root/etc/resolv.conf
        cp -L root/vmlinuz root/initrd.img .
        mke2fs -q -t ext4 -d root disk.img 4G
        rm -r root"#;
    let mut command = Command::new("sh");
    command.args(["-ec", script, "sh"]).args([base()?, package, binary()]).current_dir(dir);
    output(&mut command, "").map(drop)
}
