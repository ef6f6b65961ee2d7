//! Converts jobs, requests and responses to and from the messages of `proto/dispatch.proto`.

use crate::{
    Destination, Error, FirstPass, Job, Outcome, Owner, Request, Response, Subject, Transfer, VolumeUse, Work,
};
use objects::volumes::backup::Stored;
use objects::volumes::protocol::Source;
use protos::dispatch as pb;
use protos::dispatch::volume_job_outcome::Check;
use protos::dispatch::{volume_creation, volume_job, volume_job_request, volume_job_response};

fn unknown(what: &str) -> Error {
    Error::Rejected(format!("the {what} is not known; upgrade the older member"))
}

fn encode_transfer(Transfer { attempt, volume, bytes, is_block, bytes_per_second }: Transfer) -> pb::VolumeTransfer {
    pb::VolumeTransfer { attempt, volume, bytes, block: is_block, bytes_per_second }
}

fn decode_transfer(
    pb::VolumeTransfer { attempt, volume, bytes, block, bytes_per_second }: pb::VolumeTransfer,
) -> Transfer {
    Transfer { attempt, volume, bytes, is_block: block, bytes_per_second }
}

impl From<Job> for pb::VolumeJob {
    fn from(Job { subject, driver, handle, work }: Job) -> pb::VolumeJob {
        let work = match work {
            Work::Release { token } => volume_job::Work::Release(token),
            Work::Create { bytes, fs_type, is_block, source } => {
                let (source, backup_id) = match source {
                    Source::Empty => (None, None),
                    Source::Image(handle) => (Some(volume_creation::Source::CopyOf(handle)), None),
                    Source::Backup { claim, id } => (Some(volume_creation::Source::BackupOf(claim)), id),
                };
                let backup_id = backup_id.unwrap_or_default();
                volume_job::Work::Create(pb::VolumeCreation { bytes, fs_type, block: is_block, source, backup_id })
            }
            Work::Delete => volume_job::Work::Delete(true),
            Work::Snapshot { of } => volume_job::Work::Snapshot(of),
            Work::Backup { started_ms, keep } => volume_job::Work::Backup(pb::VolumeBackup { started_ms, keep }),
            Work::Verify { started_ms } => volume_job::Work::Verify(started_ms),
            Work::Send(transfer) => volume_job::Work::Send(encode_transfer(transfer)),
            Work::Receive(transfer) => volume_job::Work::Receive(encode_transfer(transfer)),
            Work::Adopt { handle } => volume_job::Work::Adopt(handle),
            Work::SetAside { handle } => volume_job::Work::SetAside(handle),
        };
        let Subject { kind, namespace, name, uid } = subject;
        pb::VolumeJob { kind: kind.into(), namespace, name, uid, driver, handle, work: Some(work) }
    }
}

impl TryFrom<pb::VolumeJob> for Job {
    type Error = Error;

    /// A source that this version does not know reads as none. The master then rejects the job as not its own, so an
    /// empty volume is never created in its place.
    fn try_from(job: pb::VolumeJob) -> Result<Job, Error> {
        let work = match job.work.ok_or_else(|| unknown("kind of work"))? {
            volume_job::Work::Release(token) => Work::Release { token },
            volume_job::Work::Create(pb::VolumeCreation { bytes, fs_type, block, source, backup_id }) => {
                let id = if backup_id.is_empty() { None } else { Some(backup_id) };
                let source = match source {
                    None => Source::Empty,
                    Some(volume_creation::Source::CopyOf(handle)) => Source::Image(handle),
                    Some(volume_creation::Source::BackupOf(claim)) => Source::Backup { claim, id },
                };
                Work::Create { bytes, fs_type, is_block: block, source }
            }
            volume_job::Work::Delete(_) => Work::Delete,
            volume_job::Work::Snapshot(of) => Work::Snapshot { of },
            volume_job::Work::Backup(pb::VolumeBackup { started_ms, keep }) => Work::Backup { started_ms, keep },
            volume_job::Work::Verify(started_ms) => Work::Verify { started_ms },
            volume_job::Work::Send(transfer) => Work::Send(decode_transfer(transfer)),
            volume_job::Work::Receive(transfer) => Work::Receive(decode_transfer(transfer)),
            volume_job::Work::Adopt(handle) => Work::Adopt { handle },
            volume_job::Work::SetAside(handle) => Work::SetAside { handle },
        };
        let kind = job.kind.try_into().map_err(|_| unknown("kind of object"))?;
        let subject = Subject { kind, namespace: job.namespace, name: job.name, uid: job.uid };
        Ok(Job { subject, driver: job.driver, handle: job.handle, work })
    }
}

fn encode_outcome(
    Outcome { bytes, id, warning, repository, backups, check, inconsistency, lineage }: Outcome,
) -> pb::VolumeJobOutcome {
    let backups = backups.into_iter().map(|Stored { id, time }| pb::StoredVolumeBackup { id, time }).collect();
    let check = check.map(|result| result.map_or_else(Check::CheckFailed, |()| Check::CheckPassed(true)));
    pb::VolumeJobOutcome { bytes, id, warning, repository, backups, check, inconsistency, lineage }
}

fn decode_outcome(
    pb::VolumeJobOutcome { bytes, id, warning, repository, backups, check, inconsistency, lineage }: pb::VolumeJobOutcome,
) -> Outcome {
    let backups = backups.into_iter().map(|pb::StoredVolumeBackup { id, time }| Stored { id, time }).collect();
    let check = check.map(|check| match check {
        Check::CheckPassed(_) => Ok(()),
        Check::CheckFailed(why) => Err(why),
    });
    Outcome { bytes, id, warning, repository, backups, check, inconsistency, lineage }
}

pub fn encode_request(id: u64, job: Job, request: Request) -> pb::VolumeJobRequest {
    use volume_job_request::Request as Wire;
    let request = match request {
        Request::Progress(percent) => Wire::Progress(percent.into()),
        Request::Repository => Wire::Repository(true),
        Request::CreateRepository => Wire::CreateRepository(true),
        Request::Connect(Destination { host, port, is_local }) => {
            Wire::Connect(pb::VolumeDestination { host, port: port.into(), local: is_local })
        }
        Request::Copied(FirstPass { bytes, milliseconds }) => Wire::Copied(pb::VolumeFirstPass { bytes, milliseconds }),
        Request::Finished(Ok(outcome)) => Wire::Succeeded(encode_outcome(outcome)),
        Request::Finished(Err(why)) => Wire::Failed(why),
    };
    pb::VolumeJobRequest { id, job: Some(job.into()), request: Some(request) }
}

pub fn decode_request(message: pb::VolumeJobRequest) -> Result<(Job, Request), Error> {
    use volume_job_request::Request as Wire;
    let request = match message.request.ok_or_else(|| unknown("request"))? {
        Wire::Progress(percent) => Request::Progress(percent.min(100) as u8),
        Wire::Repository(_) => Request::Repository,
        Wire::CreateRepository(_) => Request::CreateRepository,
        Wire::Connect(pb::VolumeDestination { host, port, local }) => Request::Connect(Destination {
            host,
            port: port.try_into().map_err(|_| "the port is invalid")?,
            is_local: local,
        }),
        Wire::Copied(pb::VolumeFirstPass { bytes, milliseconds }) => Request::Copied(FirstPass { bytes, milliseconds }),
        Wire::Succeeded(outcome) => Request::Finished(Ok(decode_outcome(outcome))),
        Wire::Failed(why) => Request::Finished(Err(why)),
    };
    Ok((message.job.ok_or("the request names no job")?.try_into()?, request))
}

pub fn encode_response(id: u64, result: Result<Response, Error>) -> pb::VolumeJobResponse {
    use volume_job_response::Response as Wire;
    let response = match result {
        Ok(Response::Done) => Wire::Done(true),
        Ok(Response::Repository { credentials, is_check_due, namespace, owner }) => {
            Wire::Repository(pb::VolumeRepository {
                credentials: credentials.into_iter().collect(),
                check: is_check_due,
                namespace,
                claim_uid: owner.claim_uid,
                lineage: owner.lineage,
                epoch: owner.epoch,
                replaces_data: owner.replaces_data,
            })
        }
        Ok(Response::Turn(is_granted)) => Wire::Turn(is_granted),
        Ok(Response::Address(address)) => Wire::Address(address.to_string()),
        Ok(Response::Use(VolumeUse::Running)) => Wire::VolumeUse(pb::VolumeUse::Running.into()),
        Ok(Response::Use(VolumeUse::Stopping)) => Wire::VolumeUse(pb::VolumeUse::Stopping.into()),
        Ok(Response::Use(VolumeUse::Stopped)) => Wire::VolumeUse(pb::VolumeUse::Stopped.into()),
        Err(Error::Withdrawn) => Wire::Withdrawn(true),
        Err(Error::Rejected(why)) => Wire::Rejected(why),
        Err(Error::Unavailable(why)) => Wire::Unavailable(why),
    };
    pb::VolumeJobResponse { id, response: Some(response) }
}

pub fn decode_response(message: pb::VolumeJobResponse) -> Result<Response, Error> {
    use volume_job_response::Response as Wire;
    match message.response.ok_or_else(|| unknown("response"))? {
        Wire::Done(_) => Ok(Response::Done),
        Wire::Repository(pb::VolumeRepository {
            credentials,
            check,
            namespace,
            claim_uid,
            lineage,
            epoch,
            replaces_data,
        }) => {
            let owner = Owner { claim_uid, lineage, epoch, replaces_data };
            Ok(Response::Repository {
                credentials: credentials.into_iter().collect(),
                is_check_due: check,
                namespace,
                owner,
            })
        }
        Wire::Turn(is_granted) => Ok(Response::Turn(is_granted)),
        Wire::Address(address) => address.parse().map(Response::Address).map_err(|_| unknown("form of the address")),
        Wire::VolumeUse(number) => match pb::VolumeUse::try_from(number) {
            Ok(pb::VolumeUse::Running) => Ok(Response::Use(VolumeUse::Running)),
            Ok(pb::VolumeUse::Stopping) => Ok(Response::Use(VolumeUse::Stopping)),
            Ok(pb::VolumeUse::Stopped) => Ok(Response::Use(VolumeUse::Stopped)),
            Ok(pb::VolumeUse::Unspecified) | Err(_) => Err(unknown("use of the volume")),
        },
        Wire::Withdrawn(_) => Err(Error::Withdrawn),
        Wire::Rejected(why) => Err(Error::Rejected(why)),
        Wire::Unavailable(why) => Err(Error::Unavailable(why)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_message_survives_the_wire() {
        let create = |source| Work::Create { bytes: 1, fs_type: "xfs".into(), is_block: true, source };
        let backup = |id: Option<&str>| Source::Backup { claim: "a/b".into(), id: id.map(String::from) };
        let backups = vec![Stored { id: "1".into(), time: "t".into() }];
        let outcome =
            |check| Outcome { bytes: 2, repository: "r".into(), backups: backups.clone(), check, ..Outcome::default() };
        let transfer = Transfer { attempt: 1, volume: "v".into(), bytes: 2, is_block: true, bytes_per_second: 3 };
        let cases = [
            (Work::Send(transfer.clone()), Request::Copied(FirstPass { bytes: 1, milliseconds: 2 })),
            (Work::Receive(transfer), Request::Progress(7)),
            (Work::Adopt { handle: "a".into() }, Request::Progress(0)),
            (Work::SetAside { handle: "a".into() }, Request::Progress(0)),
            (Work::Release { token: 0 }, Request::Progress(0)),
            (Work::Verify { started_ms: 5 }, Request::Progress(0)),
            (create(Source::Empty), Request::Repository),
            (create(Source::Image("h".into())), Request::CreateRepository),
            (create(backup(None)), Request::Connect(Destination { host: "::1".into(), port: 9, is_local: true })),
            (create(backup(Some("1"))), Request::Finished(Err(String::new()))),
            (Work::Delete, Request::Finished(Ok(outcome(None)))),
            (Work::Snapshot { of: String::new() }, Request::Finished(Ok(outcome(Some(Ok(())))))),
            (Work::Backup { started_ms: 3, keep: 4 }, Request::Finished(Ok(outcome(Some(Err("e".into())))))),
        ];
        for (work, request) in cases {
            let subject = Subject { kind: 5, namespace: "ns".into(), name: "n".into(), uid: "u".into() };
            let job = Job { subject, driver: "d".into(), handle: "h".into(), work };
            assert_eq!(decode_request(encode_request(1, job.clone(), request.clone())), Ok((job, request)));
        }
        for result in [
            Ok(Response::Done),
            Ok(Response::Repository {
                credentials: [("k".into(), "v".into())].into(),
                is_check_due: true,
                namespace: "n".into(),
                owner: Owner { claim_uid: "c".into(), lineage: "l".into(), epoch: 2, replaces_data: true },
            }),
            Ok(Response::Turn(false)),
            Ok(Response::Use(VolumeUse::Running)),
            Ok(Response::Use(VolumeUse::Stopping)),
            Ok(Response::Use(VolumeUse::Stopped)),
            Ok(Response::Address("[::1]:9".parse().unwrap())),
            Err(Error::Withdrawn),
            Err(Error::Rejected("a".into())),
            Err(Error::Unavailable("b".into())),
        ] {
            assert!(decode_response(encode_response(1, result.clone())) == result);
        }
    }
}
