//! Proves that a bucket works, and that it belongs to this cluster.

use crate::{RecoveryKey, Store, layout};
use anyhow::{Context, Result, bail, ensure};
use s3_client::Error;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use trust::Destination;

/// For the first request, so that a wrong address fails while the user waits.
const FIRST_REQUEST_MAX: Duration = Duration::from_secs(15);
const PROBE: &str = "balsa-probe";

#[derive(Serialize, Deserialize)]
struct Marker {
    id: String,
}

impl Store {
    /// Contacts the storage, and follows it to the bucket's region.
    pub async fn connect(destination: Destination, key: RecoveryKey) -> Result<Store> {
        let Store { bucket, key, mut destination, .. } = Store::new(destination, key)?;
        let first = tokio::time::timeout(FIRST_REQUEST_MAX, bucket.get(layout::MARKER)).await;
        match first.with_context(|| format!("{} does not respond", bucket.location.endpoint))? {
            Err(Error::Rejected { region: Some(region), .. }) if region != bucket.region => {
                let location = bucket.in_region(&region).location;
                destination.url = format!("{}/{}/{}", location.endpoint, location.bucket, location.prefix);
                destination.region = region;
            }
            result => drop(result.context("cannot read the bucket")?),
        }
        Store::new(destination, key)
    }

    /// The ID of the contents. `None` if no cluster has used this place.
    pub async fn id(&self) -> Result<Option<String>> {
        match self.read::<Marker>(layout::MARKER).await? {
            Some(Some(marker)) => Ok(Some(marker.id)),
            Some(None) => {
                bail!("the recovery key is not that of the backups at this URL, which belong to another cluster")
            }
            None => Ok(None),
        }
    }

    /// Writes, lists, reads and deletes an object.
    async fn probe(&self, text: &str) -> Result<()> {
        let name = format!("{PROBE}-{text}");
        self.bucket.put(&name, text.to_string().into()).await.context("cannot write to the bucket")?;
        let read = async {
            ensure!(self.names(&name).await? == [name.as_str()], "the bucket does not list a new object");
            let stored = self.bucket.get_range(&name, 1, 4).await.context("cannot read from the bucket")?;
            let expected = text.as_bytes().get(1..=4);
            ensure!(
                stored.as_ref().map(|(part, _)| &part[..]) == expected,
                "the bucket returns other bytes than it received"
            );
            Ok(())
        };
        let read = read.await;
        self.bucket.delete(&name).await.context("cannot delete from the bucket")?;
        ensure!(self.bucket.get(&name).await?.is_none(), "the bucket keeps an object that was deleted");
        read
    }

    /// Proves that the bucket works, and takes it for this cluster. Returns the ID of its contents.
    pub async fn claim(&self, new_id: &str) -> Result<String> {
        let id = self.id().await?;
        if id.is_none() {
            // A prune deletes what has no record, so nothing else may be in these directories.
            for start in [layout::STATE_FILES, layout::LAYERS, "volumes/", "catalog/", "prunes/"] {
                let has_files = self.bucket.has_any(start).await.context("cannot list the bucket")?;
                ensure!(
                    !has_files,
                    "the directory {start} at this URL has other files; add a new directory to the URL"
                );
            }
        }
        self.probe(new_id).await?;
        if let Some(id) = id {
            return Ok(id);
        }
        self.write(layout::MARKER, &Marker { id: new_id.into() }).await?;
        Ok(new_id.into())
    }
}
