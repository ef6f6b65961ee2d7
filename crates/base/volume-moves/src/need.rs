//! The space that the copy of a volume needs, as its worker measures it.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Need {
    /// A block that several files share counts for each of them, because their copies share none.
    pub bytes: u64,
    /// What the file system of a `sized` volume can hold.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub room_bytes: Option<u64>,
}

impl Need {
    /// Why the files do not fit into a new volume of the same size.
    pub fn shortage(self) -> Option<String> {
        let room_bytes = self.room_bytes.filter(|room_bytes| self.bytes > *room_bytes)?;
        // A tenth more covers the metadata, which grows with the file system.
        let missing_bytes = (self.bytes - room_bytes).saturating_add(self.bytes / 10);
        Some(format!(
            "its files share blocks, so their copies need {} MiB, and the volume holds {} MiB; enlarge the claim by {} MiB",
            self.bytes.div_ceil(1 << 20),
            room_bytes >> 20,
            missing_bytes.div_ceil(1 << 20)
        ))
    }
}
