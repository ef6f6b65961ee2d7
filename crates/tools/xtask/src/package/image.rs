//! The container image, as an archive for `docker load`. Its first layer has Debian's packages, and its second has Balsa.

use super::{Target, VERSION, run_tool};
use crate::debian;
use anyhow::{Context, Result};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::Command;
use testkit::dev::output;

/// What a worker runs, and a shell with BusyBox for `docker exec`.
const PACKAGES: &str = "base-files,busybox,ca-certificates,containerd,coreutils,crun,dash,e2fsprogs,iproute2,kmod,mount,\
                        netbase,nftables,restic,rsync,runc,util-linux,xfsprogs";

/// Fills the second layer, `$1`, with what the packages' scripts would have created. `$2` is the first layer.
const COMPLETE: &str = r#"
    cd "$1"
    mkdir -p etc/ssl/certs var/lib/balsa output
    tar -xOf "$2" --wildcards './usr/share/ca-certificates/*.crt' >etc/ssl/certs/ca-certificates.crt
    echo 'root:x:0:0::/root:/bin/sh' >etc/passwd
    echo 'root:x:0:' >etc/group
    ln -s /var/lib/balsa/etc etc/balsa
    for name in awk find grep pidof ps sed tar vi wget; do ln -s busybox "usr/bin/$name"; done
    # A test build loads RocksDB from the cache.
    for library in $(ldd usr/bin/balsa 2>/dev/null | awk '$3 ~ "^/" && $3 !~ "^/(usr/)?lib" {print $3}'); do cp --parents "$library" .; done
    chmod -R u=rwX,go=rX .
"#;

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Base {
    /// With Debian's current updates.
    Fresh,
    #[cfg_attr(not(test), expect(dead_code, reason = "only the tests take a cached one"))]
    Cached,
}

/// Writes the archive into `out`, and returns its path.
pub(crate) fn write(target: &Target, base: Base, out: &Path) -> Result<PathBuf> {
    let architecture = target.architecture.debian();
    let work = out.join("image");
    if work.exists() {
        std::fs::remove_dir_all(&work)?;
    }
    let own = work.join("own");
    super::write(&own.join("usr/bin/balsa"), std::fs::read(&target.binary)?, 0o755)?;
    for (from, to) in [("LICENSE", "copyright"), ("packaging/NOTICE", "NOTICE")] {
        super::write(&own.join("usr/share/doc/balsa").join(to), std::fs::read(crate::root().join(from))?, 0o644)?;
    }
    let layers = ["debian.tar", "balsa.tar"];
    match base {
        Base::Fresh => debian::extract(PACKAGES, architecture, &work.join(layers[0]))?,
        Base::Cached => drop(std::fs::copy(debian::cached_extract(PACKAGES, architecture)?, work.join(layers[0]))?),
    }
    output(Command::new("sh").args(["-ec", COMPLETE, "sh"]).arg(&own).arg(work.join(layers[0])), "")?;
    run_tool("tar", &[&"--owner=0", &"--group=0", &"--sort=name", &"-cf", &work.join(layers[1]), &"-C", &own, &"."])?;
    let digests = layers.iter().map(|layer| digest(&work.join(layer))).collect::<Result<Vec<_>>>()?;
    let config = json!({
        "architecture": architecture, "os": "linux", "rootfs": {"type": "layers", "diff_ids": digests},
        "config": {
            "Entrypoint": ["/usr/bin/balsa", "run"],
            "Env": ["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"],
            "Volumes": {"/var/lib/balsa": {}},
            "ExposedPorts": {"6443/tcp": {}, "80/tcp": {}, "443/tcp": {}},
        },
    });
    let manifest =
        json!([{"Config": "config.json", "RepoTags": [format!("balsa:{VERSION}"), "balsa:latest"], "Layers": layers}]);
    std::fs::write(work.join("config.json"), config.to_string())?;
    std::fs::write(work.join("manifest.json"), manifest.to_string())?;
    let archive =
        out.join(format!("balsa-{VERSION}-image-{architecture}.tar{}", if base == Base::Fresh { ".gz" } else { "" }));
    run_tool("tar", &[&"-caf", &archive, &"-C", &work, &"manifest.json", &"config.json", &layers[0], &layers[1]])?;
    std::fs::remove_dir_all(&work)?;
    Ok(archive)
}

fn digest(file: &Path) -> Result<String> {
    let printed = run_tool("sha256sum", &[&file])?;
    Ok(format!("sha256:{}", printed.split(' ').next().context("sha256sum printed nothing")?))
}
