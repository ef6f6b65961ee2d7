//! Chooses the repository that a namespace's next backup goes to.
//!
//! restic refers to the data that a repository already has, without reading it. After damage, backups therefore continue in
//! a new repository, the next *generation*. The damaged one stays as it is, so each of its intact backups can be restored.

use crate::Backup;

/// `backups` are those of one namespace. `damaged` is the start of the ID of one that has failed its verification, or empty.
pub fn current(backups: &[Backup], damaged: &str) -> u32 {
    let usable = |backup: &Backup| {
        let is_damaged = !damaged.is_empty() && backup.id.starts_with(damaged);
        backup.generation.saturating_add(is_damaged.into())
    };
    backups.iter().map(usable).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_ends_a_generation_once_and_for_all_claims() {
        let backup = |id: &str, generation| Backup { id: id.into(), generation, ..Backup::default() };
        let mut backups = vec![backup("a1", 0), backup("b1", 0)];
        assert_eq!(["", "a1", "expired"].map(|damaged| current(&backups, damaged)), [0, 1, 0]);
        backups.push(backup("a2", 1));
        assert_eq!(["", "a1", "b1", "a2"].map(|damaged| current(&backups, damaged)), [1, 1, 1, 2]);
    }
}
