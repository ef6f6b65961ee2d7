//! The run: every row of the table of all systems in turn, A B A B, in each round from empty disks.
//!
//! All are up while one is measured, which costs each the little that the others take when nobody asks them. What a row
//! compares is seconds apart, not minutes: a machine that others use is not the same one for long. What one still does
//! of what it was asked, and has yet to write to the disk, is over before the other's turn.

use crate::balsa::Balsa;
use crate::etcd::{self, Etcd};
use crate::load;
use crate::process::{Folder, largest_rss_mib, until_quiet};
use crate::report::{Cell, Figures, Report, What};
use crate::{AT_ONCE, Options, Part, watch};
use anyhow::Result;
use std::path::PathBuf;

/// Writers that saturate the watchers.
const WATCH_WRITERS: usize = 8;
/// Bytes of the values that are watched.
const WATCH_BYTES: usize = 256;

/// Clients of the batched row, each with a connection and one request of `AT_ONCE` writes on its way: 1,024 in
/// all, as with 1,000 clients of one.
pub(crate) const BATCHED_CLIENTS: usize = 8;

/// The name of the keys that a row of raw writes makes, and one of reads reads.
fn raw_cell(size: usize, n: usize) -> String {
    format!("r{size}-{n}")
}

enum System {
    Balsa(Balsa),
    Etcd(Etcd),
}

impl System {
    fn pids(&self) -> Vec<u32> {
        match self {
            System::Balsa(balsa) => balsa.pids(),
            System::Etcd(etcd) => etcd.pids(),
        }
    }
}

/// A system to be measured: its label and its binary; Balsa comes first.
struct Candidate {
    label: String,
    binary: PathBuf,
}

pub(crate) async fn run(options: &Options) -> Result<Report> {
    let mut candidates = vec![Candidate { label: "Balsa".into(), binary: options.at.balsa.clone() }];
    for binary in &options.etcd {
        candidates.push(Candidate { label: etcd::label(binary)?, binary: binary.clone() });
    }
    let window = options.window()?;
    let mut report = Report::new(
        candidates.iter().map(|candidate| candidate.label.clone()).collect(),
        options.rounds(),
        window.measured.as_secs_f64(),
        options.watchers,
    );
    let root = Folder::create(options.at.dir.join(format!("bench-store-{}", std::process::id())))?;
    for round in 0..options.rounds() {
        eprintln!("== round {} of {}", round + 1, options.rounds());
        // Dropped in this order's reverse, also when the run is interrupted: the servers end before their folders go.
        let mut folders = Vec::new();
        let mut systems = Vec::new();
        for (index, candidate) in candidates.iter().enumerate() {
            let folder = Folder::create(root.0.join(format!("{round}-{index}")))?;
            systems.push(match index {
                0 => System::Balsa(Balsa::start(&candidate.binary, &folder.0).await?),
                _ => System::Etcd(Etcd::start(&candidate.binary, &folder.0).await?),
            });
            folders.push(folder);
        }
        for step in steps(&options.sizes(), &options.clients) {
            let pids: Vec<u32> = systems.iter().flat_map(System::pids).collect();
            for (index, system) in systems.iter_mut().enumerate() {
                until_quiet(&pids).await?;
                Measuring { options, window, system, index, report: &mut report }.take(step).await?;
            }
        }
    }
    Ok(report)
}

/// A row, or the watch, of one system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Raw { size: usize, n: usize },
    Reads { size: usize, n: usize },
    Watch,
    Admitted { size: usize, n: usize },
    Batched { size: usize },
}

/// First the rows after which all systems hold the same; admitted objects are Balsa's alone. Batches come right after
/// the single puts of etcd that they stand beside.
fn steps(sizes: &[usize], clients: &[usize]) -> Vec<Step> {
    let equal =
        |size: usize| clients.iter().flat_map(move |n| [Step::Raw { size, n: *n }, Step::Reads { size, n: *n }]);
    let rest = |size: usize| {
        let admitted = clients.iter().map(move |n| Step::Admitted { size, n: *n });
        admitted.chain([Step::Batched { size }])
    };
    let sizes = || sizes.iter().copied();
    sizes().flat_map(equal).chain([Step::Watch]).chain(sizes().flat_map(rest)).collect()
}

/// Waits until the disk has all that was written.
async fn written() -> Result<()> {
    Ok(tokio::task::spawn_blocking(nix::unistd::sync).await?)
}

/// One system in one row.
struct Measuring<'a> {
    options: &'a Options,
    window: load::Window,
    system: &'a mut System,
    index: usize,
    report: &'a mut Report,
}

impl Measuring<'_> {
    async fn take(&mut self, step: Step) -> Result<()> {
        match step {
            Step::Raw { size, n } => self.raw(size, n).await,
            Step::Reads { size, n } => self.reads(size, n).await,
            Step::Watch => self.watch().await,
            Step::Admitted { size, n } => self.admitted(size, n).await,
            Step::Batched { size } => self.batched(size).await,
        }
    }

    /// Before each row.
    async fn ready(&mut self) -> Result<()> {
        match &mut self.system {
            System::Balsa(balsa) => balsa.follow_leader().await,
            System::Etcd(etcd) => etcd.follow_leader().await,
        }
    }

    /// Runs clients whose keys are there.
    async fn timed<C: load::Client>(&self, clients: Vec<C>) -> Result<load::Sample> {
        written().await?;
        load::run(clients, self.window, &self.system.pids()).await
    }

    async fn raw(&mut self, size: usize, n: usize) -> Result<()> {
        // Reads need what the raw row wrote.
        if !self.options.measures(Part::Raw) && !self.options.measures(Part::Reads) {
            return Ok(());
        }
        self.ready().await?;
        let cell = raw_cell(size, n);
        let sample = match &self.system {
            System::Balsa(balsa) => self.timed(balsa.raw(&cell, n, size).await?).await?,
            System::Etcd(etcd) => self.timed(etcd.writers(&cell, n, size).await?).await?,
        };
        self.push(What::Raw, size, n, sample)
    }

    async fn reads(&mut self, size: usize, n: usize) -> Result<()> {
        if !self.options.measures(Part::Reads) {
            return Ok(());
        }
        self.ready().await?;
        let cell = raw_cell(size, n);
        let sample = match &self.system {
            System::Balsa(balsa) => self.timed(balsa.readers(&cell, n).await?).await?,
            System::Etcd(etcd) => self.timed(etcd.readers(&cell, n).await?).await?,
        };
        self.push(What::Read, size, n, sample)
    }

    /// Of etcd the puts of the raw row once more.
    async fn admitted(&mut self, size: usize, n: usize) -> Result<()> {
        let is_needed = match self.system {
            System::Balsa(_) => self.options.measures(Part::Admitted),
            System::Etcd(_) => self.options.measures(Part::Admitted) || self.options.measures(Part::Batched),
        };
        if !is_needed {
            return Ok(());
        }
        self.ready().await?;
        let sample = match &self.system {
            System::Balsa(balsa) => self.timed(balsa.admitted(&format!("a{size}-{n}"), n, size).await?).await?,
            System::Etcd(etcd) => self.timed(etcd.writers(&raw_cell(size, n), n, size).await?).await?,
        };
        self.push(What::Admitted, size, n, sample)
    }

    async fn batched(&mut self, size: usize) -> Result<()> {
        if !self.options.measures(Part::Batched) {
            return Ok(());
        }
        self.ready().await?;
        let (cell, n) = (format!("b{size}"), BATCHED_CLIENTS);
        let sample = match &self.system {
            System::Balsa(balsa) => self.timed(balsa.batched(&cell, n, AT_ONCE, size).await?).await?,
            System::Etcd(etcd) => self.timed(etcd.batched(&cell, n, AT_ONCE, size).await?).await?,
        };
        self.push(What::Batched, size, BATCHED_CLIENTS * AT_ONCE, sample)
    }

    fn push(&mut self, what: What, size: usize, n_clients: usize, sample: load::Sample) -> Result<()> {
        let label = &self.report.systems[self.index];
        let rss_mib = largest_rss_mib(&self.system.pids())?;
        eprintln!(
            "   {label:<12} {size:>5} B {n_clients:>5} {:<9} {:>7.0}/s  p50 {:.1}  p99 {:.1} ms  {rss_mib:.0} MiB",
            what.word(),
            sample.per_second,
            sample.p50_ms,
            sample.p99_ms
        );
        if let Some(error) = &sample.error {
            eprintln!("   {} requests failed, the first: {error}", sample.n_errors);
        }
        if sample.n_repeated > 0 {
            eprintln!("   {} proposals refused and repeated", sample.n_repeated);
        }
        let cell = Cell { system: self.index, what, size, n_clients };
        self.report.push(cell, Figures { sample, rss_mib });
        Ok(())
    }

    async fn watch(&mut self) -> Result<()> {
        if !self.options.measures(Part::Watch) {
            return Ok(());
        }
        let (window, pids, n) = (self.window, self.system.pids(), self.options.watchers);
        self.ready().await?;
        let sample = match &self.system {
            System::Balsa(balsa) => {
                let writers = balsa.raw("watched", WATCH_WRITERS, WATCH_BYTES).await?;
                let watchers = balsa.watchers(n).await?;
                written().await?;
                watch::run(watchers, writers, window, &pids).await?
            }
            System::Etcd(etcd) => {
                let writers = etcd.writers("watched", WATCH_WRITERS, WATCH_BYTES).await?;
                let watchers = etcd.watchers(n).await?;
                written().await?;
                watch::run(watchers, writers, window, &pids).await?
            }
        };
        eprintln!(
            "   {:<12} {n} watchers  {:.0} events/s  lag p50 {:.1}  p99 {:.1} ms",
            self.report.systems[self.index], sample.events_per_second, sample.lag_p50_ms, sample.lag_p99_ms
        );
        if let Some(error) = &sample.error {
            eprintln!("   {} failures, the first: {error}", sample.n_errors);
        }
        let rss_mib = largest_rss_mib(&pids)?;
        self.report.push_watch(self.index, sample, rss_mib);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_all_systems_have_comes_before_what_is_balsas_alone() {
        let told = steps(&[256], &[1, 64]).iter().map(|step| format!("{step:?}")).collect::<Vec<_>>().join("\n");
        expect_test::expect![[r#"
            Raw { size: 256, n: 1 }
            Reads { size: 256, n: 1 }
            Raw { size: 256, n: 64 }
            Reads { size: 256, n: 64 }
            Watch
            Admitted { size: 256, n: 1 }
            Admitted { size: 256, n: 64 }
            Batched { size: 256 }"#]]
        .assert_eq(&told);
    }
}
