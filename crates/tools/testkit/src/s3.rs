//! Real S3 servers on an address of this machine, each with one empty bucket.

use crate::dev::{new_temp_dir, output, wait};
use anyhow::Result;
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

pub const CREDENTIALS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "key-id"), ("AWS_SECRET_ACCESS_KEY", "key-secret")];

pub struct Storage {
    /// `http://HOST:PORT/bucket`.
    pub url: String,
    /// With rclone, the bucket's objects are the files below `dir/bucket`.
    pub dir: PathBuf,
    server: Child,
}

fn free_port(ip: &str) -> Result<u16> {
    Ok(TcpListener::bind((ip, 0))?.local_addr()?.port())
}

impl Storage {
    fn start(mut command: Command, dir: PathBuf, ip: &str, port: u16) -> Result<Storage> {
        let server = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        let storage = Storage { url: format!("http://{ip}:{port}/bucket"), dir, server };
        wait("the S3 server", || Ok(Some(TcpStream::connect((ip, port))?)))?;
        Ok(storage)
    }

    pub fn rclone(ip: &str) -> Result<Storage> {
        let dir = new_temp_dir("rclone")?;
        std::fs::create_dir(dir.join("bucket"))?;
        let port = free_port(ip)?;
        let mut command = Command::new("rclone");
        command.args(["serve", "s3", "--config=", "--auth-key=key-id,key-secret"]);
        command.arg(format!("--addr={ip}:{port}")).arg(&dir);
        Storage::start(command, dir, ip, port)
    }

    /// It takes SeaweedFS's default ports on that address.
    pub fn seaweedfs(ip: &str) -> Result<Storage> {
        let dir = new_temp_dir("seaweedfs")?;
        let credentials = r#"[{"accessKey": "key-id", "secretKey": "key-secret"}]"#;
        let users =
            format!(r#"{{"identities": [{{"name": "u", "credentials": {credentials}, "actions": ["Admin"]}}]}}"#);
        std::fs::write(dir.join("users.json"), users)?;
        let mut command = Command::new("weed");
        command.current_dir(&dir).args([
            "-logdir=.",
            "server",
            "-dir=.",
            "-s3",
            "-s3.config=users.json",
            &format!("-ip={ip}"),
        ]);
        command.args([
            "-master.telemetry=false",
            "-master.volumeSizeLimitMB=256",
            "-volume.max=64",
            "-s3.port.iceberg=0",
        ]);
        command.args(["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]);
        let storage = Storage::start(command, dir, ip, 8333)?;
        let mut create = Command::new("curl");
        create.args([
            "-fsS",
            "--noproxy",
            "*",
            "-XPUT",
            "--aws-sigv4",
            "aws:amz:us-east-1:s3",
            "-u",
            "key-id:key-secret",
        ]);
        create.args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD", &storage.url]);
        wait("the bucket", || output(&mut create, "").map(Some))?;
        Ok(storage)
    }
}

impl Drop for Storage {
    fn drop(&mut self) {
        _ = self.server.kill();
        _ = self.server.wait();
        _ = Command::new("rm").arg("-rf").arg(&self.dir).status();
    }
}
