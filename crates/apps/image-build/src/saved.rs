//! One image in the archive format of `docker save`.

use crate::Settings;
use anyhow::{Context, Result, ensure};
use oci::Digest;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;

#[derive(Deserialize)]
pub(crate) struct Config {
    pub(crate) architecture: String,
    pub(crate) variant: Option<String>,
    pub(crate) config: Option<Settings>,
    rootfs: RootFs,
}

#[derive(Deserialize)]
struct RootFs {
    diff_ids: Option<Vec<Digest>>,
}

impl Config {
    /// The digests of the uncompressed layers.
    pub(crate) fn diff_ids(&self) -> &[Digest] {
        self.rootfs.diff_ids.as_deref().unwrap_or_default()
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Listed {
    config: String,
    layers: Option<Vec<String>>,
}

pub struct Saved {
    file: File,
    pub(crate) config: Config,
    pub(crate) config_bytes: Vec<u8>,
    /// Where each layer is in the file, in the order of `diff_ids`.
    pub(crate) layers: Vec<Range<u64>>,
}

fn section<'a>(mut file: &'a File, place: &Range<u64>) -> io::Result<io::Take<&'a File>> {
    file.seek(SeekFrom::Start(place.start))?;
    Ok(file.take(place.end - place.start))
}

impl Saved {
    pub(crate) fn read(file: File) -> Result<Saved> {
        let (mut places, mut links) = (BTreeMap::new(), BTreeMap::new());
        for entry in tar::Archive::new(&file).entries_with_seek()? {
            let entry = entry?;
            let name = entry.path()?.to_string_lossy().into_owned();
            // Docker before version 25 stores a repeated layer as a link to another directory.
            match entry.link_name()? {
                Some(target) => _ = links.insert(name, target.to_string_lossy().trim_start_matches("../").to_string()),
                None => _ = places.insert(name, entry.raw_file_position()..entry.raw_file_position() + entry.size()),
            }
        }
        let place = |name: &str| {
            places
                .get(links.get(name).map_or(name, String::as_str))
                .cloned()
                .with_context(|| format!("the archive lacks {name}"))
        };
        let read = |name: &str| anyhow::Ok(io::read_to_string(section(&file, &place(name)?)?)?.into_bytes());
        let [listed]: [Listed; 1] = serde_json::from_slice(&read("manifest.json")?).context("manifest.json")?;
        let config_bytes = read(&listed.config)?;
        let config: Config = serde_json::from_slice(&config_bytes).context("its configuration")?;
        let layers = listed.layers.iter().flatten().map(|name| place(name)).collect::<Result<Vec<_>>>()?;
        ensure!(layers.len() == config.diff_ids().len(), "its layers do not match its configuration");
        Ok(Saved { file, config, config_bytes, layers })
    }

    /// An image whose only layer is the tar file `layer`.
    pub(crate) fn of_layer(layer: File, diff_id: Digest, platform: &str) -> Result<Saved> {
        let rootfs = serde_json::json!({"type": "layers", "diff_ids": [diff_id]});
        let config =
            serde_json::json!({"architecture": crate::architecture(platform), "os": "linux", "rootfs": rootfs});
        let (config_bytes, place) = (config.to_string().into_bytes(), 0..layer.metadata()?.len());
        Ok(Saved { file: layer, config: serde_json::from_value(config)?, config_bytes, layers: vec![place] })
    }

    pub fn settings(&self) -> Settings {
        self.config.config.clone().unwrap_or_default()
    }

    /// Only one reader may be in use at a time.
    pub(crate) fn layer(&self, place: &Range<u64>) -> io::Result<impl Read> {
        section(&self.file, place)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_repeated_layer_is_found_through_its_link() {
        let (mut archive, id) = (tar::Builder::new(tempfile::tempfile().unwrap()), Digest::of(b"layer"));
        let config = json!({"architecture": "arm64", "rootfs": {"diff_ids": [id, id]}, "config": {"ExposedPorts": {"80/tcp": {}, "53/udp": {}}}});
        let listed = json!([{"Config": "c.json", "Layers": ["a/layer.tar", "b/layer.tar"]}]);
        let mut header = tar::Header::new_gnu();
        for (name, text) in
            [("a/layer.tar", "layer".into()), ("c.json", config.to_string()), ("manifest.json", listed.to_string())]
        {
            header.set_size(text.len() as u64);
            archive.append_data(&mut header, name, text.as_bytes()).unwrap();
        }
        header.set_size(0);
        header.set_entry_type(tar::EntryType::Symlink);
        archive.append_link(&mut header, "b/layer.tar", "../a/layer.tar").unwrap();
        let mut file = archive.into_inner().unwrap();
        file.rewind().unwrap();
        let saved = Saved::read(file).unwrap();
        assert_eq!(io::read_to_string(saved.layer(&saved.layers[1]).unwrap()).unwrap(), "layer");
        assert_eq!(saved.settings().tcp_ports(), [80]);
    }
}
