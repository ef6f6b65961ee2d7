//! The Cluster service: members, backups and join tokens.

use crate::{backup, images};
use authz::Identity;
use dispatch::addresses;
use front::Front;
use manager::control_plane;
use member::authority::{NAME, NAMESPACE, secret_key};
use member::files::Bootstrap;
use objects::{Status as ApiStatus, Value, json, registry};
use pki::Credential;
use pki::join_tokens::DEFAULT_TTL_MS;
use protos::cluster as pb;
use protos::cluster::cluster_client::ClusterClient;
use protos::cluster::cluster_server::Cluster;
use raft_node::{Changes, Joiner, Member, NO_LEADER, Node, Refusal};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Request, Response, Status};
use trust::Trust;

pub(crate) struct ClusterService {
    pub(crate) node: Node,
    pub(crate) front: Front,
    pub(crate) images: Arc<image_registry::Registry>,
    pub(crate) cluster_id: String,
    pub(crate) epoch: u64,
    pub(crate) name: String,
    pub(crate) standing: tokio::sync::watch::Receiver<Arc<pki::Standing>>,
    pub(crate) credential: Arc<dyn Fn() -> Credential + Send + Sync>,
    pub(crate) changes: Changes,
    /// Where this master was told to join.
    pub(crate) join_server: Option<String>,
    /// The settings that `balsa join` copies.
    pub(crate) vip: Option<String>,
    pub(crate) profile: String,
    pub(crate) has_backup_section: bool,
}

fn unavailable(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}

fn refused(refusal: Refusal) -> Status {
    match refusal {
        Refusal::NotFound(why) => Status::not_found(why),
        Refusal::Refused(why) => Status::failed_precondition(why),
        Refusal::Busy(why) => Status::aborted(why),
        Refusal::Again(why) => Status::unavailable(why),
    }
}

/// Stores what `init` made, once this master leads its new cluster.
pub(crate) async fn store_bootstrap(front: &Front, bootstrap: &Bootstrap, ca: &str) -> Result<(), ApiStatus> {
    let create = |kind, body: Value| {
        let kind = registry::must(kind);
        let served = registry::find_served(kind.group, kind.version, kind.plural).expect("every kind is served");
        let mut request = api::Request::new(Identity::system(), api::Verb::Create, served);
        request.namespace = if kind.namespaced { NAMESPACE.into() } else { String::new() };
        request.body.value = body;
        request
    };
    let namespace = create(registry::NAMESPACE, json!({"metadata": {"name": NAMESPACE}}));
    let mut trust = bootstrap.trust(ca);
    let lifetime = trust::Lifetime { expires: front.now().plus_ms(DEFAULT_TTL_MS), ttl_ms: DEFAULT_TTL_MS };
    trust.extras.lifetimes =
        [authz::Role::Master, authz::Role::Worker].map(|role| (role.name().into(), lifetime)).into();
    let mut secret = json!({"metadata": {"name": NAME}, "type": "balsa.dev/cluster"});
    trust.write(&mut secret).map_err(|error| ApiStatus::internal(error.to_string()))?;
    let secret = create(registry::SECRET, secret);
    let mut data = json!(bootstrap.network);
    data[addresses::CLUSTER_CIDRS] = bootstrap.pod_cidrs.as_str().into();
    let network = control_plane::network_request(data);
    for request in [namespace, secret, network] {
        match front.call_as_system(request).await {
            Ok(_) => {}
            Err(status) if status.reason == "AlreadyExists" => {}
            Err(status) => return Err(status),
        }
    }
    Ok(())
}

impl ClusterService {
    /// The current record of the cluster's Secret.
    pub(crate) async fn secret(&self) -> Result<Arc<objects::Record>, Status> {
        let view = self.front.store.read().await.map_err(unavailable)?;
        view.get(&secret_key())
            .cloned()
            .ok_or_else(|| Status::unavailable("the cluster is still initializing; try again"))
    }

    /// The CAs that this master trusts.
    pub(crate) fn ca(&self) -> String {
        self.standing.borrow().bundle.clone()
    }

    pub(crate) fn members(&self) -> Vec<pb::Member> {
        let status = self.node.status();
        let member = |m: &raft_node::MemberStatus| pb::Member {
            id: m.id,
            name: m.member.name.clone(),
            peer_addr: m.member.peer_addr.clone(),
            api_addr: m.member.api_addr.clone(),
            voter: m.voter,
            leader: status.leader == Some(m.id),
            // A master that has lost its leadership still holds the last figures.
            lag: m.lag.filter(|_| status.leader.is_some()),
            feature_level: m.member.feature_level,
            reachable: m.standing.map(|standing| standing.is_reachable),
            caught_up: m.standing.and_then(|standing| standing.is_caught_up),
            clock_ms: m
                .standing
                .and_then(|standing| Some(self.front.now().0.saturating_add(standing.clock_offset_ms?))),
        };
        let mut members: Vec<pb::Member> = status.members.iter().map(member).collect();
        members.sort_by(|a, b| a.name.cmp(&b.name));
        members
    }

    /// A client to the leader, when that is another master.
    async fn leader(&self) -> Result<Option<ClusterClient<tonic::transport::Channel>>, Status> {
        let leader = self.members().into_iter().find(|member| member.leader);
        let leader = leader.ok_or_else(|| {
            Status::unavailable(match self.node.leaderless() {
                NO_LEADER => format!("{NO_LEADER}; if the majority is permanently lost, see `balsa recover --help`"),
                why => why.into(),
            })
        })?;
        if leader.name == self.name && leader.id == self.node.id() {
            return Ok(None);
        }
        let credential = (self.credential)();
        let channel =
            member::join::channel(&leader.api_addr, Some(&credential), &self.ca()).await.map_err(unavailable)?;
        Ok(Some(ClusterClient::new(channel)))
    }
}

/// How often a master that knows of no leader looks whether the group goes on without it.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// As many looks in a row must say so: the change that takes it out may not be committed yet, nor ever be.
const LOOKS: u32 = 3;

impl ClusterService {
    /// Returns once this master was taken out of the group, with who leads that. Raft does not tell: the leader stops
    /// sending to whoever is no member, who then waits for it for ever.
    pub(crate) async fn left_out(&self) -> String {
        let mut n_looks = 0;
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            let is_led = self.node.status().leader.is_some();
            match if is_led { None } else { self.leader_of_others().await } {
                None => n_looks = 0,
                Some(leader) => {
                    n_looks += 1;
                    if n_looks == LOOKS {
                        return leader;
                    }
                }
            }
        }
    }

    /// The leader of the same group, at this term or a later one, to whom this master is no member; or that of a group which has
    /// replaced it.
    async fn leader_of_others(&self) -> Option<String> {
        let (own, term) = (self.node.id(), self.node.status().term);
        let credential = (self.credential)();
        let others = self.members().into_iter().filter(|member| member.id != own).map(|member| member.api_addr);
        // All that this master knew may have been replaced while it was off.
        let others: BTreeSet<String> = others.chain(self.join_server.clone()).collect();
        let asked = others.iter().map(async |addr| member::join::status(addr, &credential, &self.ca()).await.ok());
        let told = futures::future::join_all(asked).await.into_iter().flatten();
        let is_without = |told: &pb::StatusResponse| {
            let goes_on = told.epoch == self.epoch && told.term >= term && told.members.iter().all(|m| m.id != own);
            let leads = told.leader == told.answered_by && told.cluster_id == self.cluster_id;
            leads && (goes_on || told.epoch > self.epoch)
        };
        told.filter(is_without).max_by_key(|told| told.term).map(|told| told.leader)
    }
}

#[tonic::async_trait]
impl Cluster for ClusterService {
    async fn status(&self, _: Request<pb::StatusRequest>) -> Result<Response<pb::StatusResponse>, Status> {
        let status = self.node.status();
        let leadership = self.front.store.leadership().borrow().clone();
        let view = self.front.store.view();
        Ok(Response::new(pb::StatusResponse {
            cluster_id: self.cluster_id.clone(),
            leader: leadership.leader.unwrap_or_default(),
            term: status.term,
            last_index: status.last_index,
            applied_index: status.applied_index,
            revision: view.revision().0,
            feature_level: view.state().feature_level(),
            answered_by: self.name.clone(),
            answered_by_id: self.node.id(),
            members: self.members(),
            epoch: self.epoch,
            backup: backup::status(&view),
            registry: images::status(&self.images),
            has_backup_section: Some(self.has_backup_section),
            margin: Some(raft_node::margin(&status.members)),
        }))
    }

    async fn health(&self, _: Request<pb::HealthRequest>) -> Result<Response<pb::HealthResponse>, Status> {
        let members = self.node.status().members;
        let asked = members.iter().map(async |m| pb::MemberHealth {
            name: m.member.name.clone(),
            voter: m.voter,
            answers: m.id == self.node.id() || self.node.answers(m.id, &m.member).await,
            id: m.id,
        });
        let (read, mut members) = tokio::join!(self.front.store.read(), futures::future::join_all(asked));
        members.sort_by(|a, b| a.name.cmp(&b.name));
        let voters = members.iter().filter(|m| m.voter).count();
        let up = members.iter().filter(|m| m.voter && m.answers).count();
        let reason = match read {
            Ok(_) => crate::floor::require(&self.node).await.err().unwrap_or_default(),
            Err(error) => error.to_string(),
        };
        Ok(Response::new(pb::HealthResponse {
            ready: reason.is_empty(),
            reason,
            may_lose: u32::try_from(up.saturating_sub(voters / 2 + 1)).unwrap_or(0),
            members,
        }))
    }

    async fn overview(&self, _: Request<pb::OverviewRequest>) -> Result<Response<pb::OverviewResponse>, Status> {
        let view = self.front.store.view();
        let overview = tokio::task::spawn_blocking(move || crate::overview::of(&view)).await;
        overview.map(Response::new).map_err(|error| Status::internal(error.to_string()))
    }

    async fn test_receiver(
        &self,
        request: Request<pb::TestReceiverRequest>,
    ) -> Result<Response<pb::TestReceiverResponse>, Status> {
        crate::reporting::send_test(&self.front, &request.into_inner().settings.into_iter().collect()).await?;
        Ok(Response::new(pb::TestReceiverResponse {}))
    }

    async fn add_member(
        &self,
        request: Request<pb::AddMemberRequest>,
    ) -> Result<Response<pb::AddMemberResponse>, Status> {
        let request = request.into_inner();
        if let Some(mut leader) = self.leader().await? {
            return leader.add_member(request).await;
        }
        if request.epoch != self.epoch {
            return Err(Status::failed_precondition(format!(
                "the joining master belongs to epoch {}, but the cluster is in epoch {}; move its data directory \
                 aside and start it with a join token",
                request.epoch, self.epoch
            )));
        }
        let pb::Member { id, name, peer_addr, api_addr, feature_level, .. } =
            request.member.ok_or_else(|| api_grpc::required("member"))?;
        let member = Member { name, peer_addr, api_addr, feature_level };
        crate::floor::admit(&member).map_err(Status::failed_precondition)?;
        if !request.replaces.is_empty() {
            let remedy = "first run `balsa members remove --discard-layers`,";
            images::require_other_copies(&self.images, &self.members(), &request.replaces, remedy).await?;
        }
        let joiner = Joiner { id, member, learner: request.learner, replaces: request.replaces };
        self.changes.take_in(joiner).await.map_err(refused)?;
        Ok(Response::new(pb::AddMemberResponse {}))
    }

    async fn promote_member(
        &self,
        request: Request<pb::PromoteMemberRequest>,
    ) -> Result<Response<pb::PromoteMemberResponse>, Status> {
        let request = request.into_inner();
        if let Some(mut leader) = self.leader().await? {
            return leader.promote_member(request).await;
        }
        let warning = self.changes.promote(&request.name).await.map_err(refused)?;
        Ok(Response::new(pb::PromoteMemberResponse { warning }))
    }

    async fn remove_member(
        &self,
        request: Request<pb::RemoveMemberRequest>,
    ) -> Result<Response<pb::RemoveMemberResponse>, Status> {
        let (discards_layers, request) = (images::discards_layers(&request), request.into_inner());
        if let Some(mut leader) = self.leader().await? {
            return leader.remove_member(images::removal(request, discards_layers)).await;
        }
        if !discards_layers {
            images::require_other_copies(&self.images, &self.members(), &request.name, images::DISCARD).await?;
        }
        let warning = self.changes.remove(&request.name).await.map_err(refused)?;
        Ok(Response::new(pb::RemoveMemberResponse { warning }))
    }

    async fn replace_member(
        &self,
        request: Request<pb::ReplaceMemberRequest>,
    ) -> Result<Response<pb::ReplaceMemberResponse>, Status> {
        let (discards_layers, request) = (images::discards_layers(&request), request.into_inner());
        if let Some(mut leader) = self.leader().await? {
            return leader.replace_member(images::removal(request, discards_layers)).await;
        }
        if !discards_layers {
            images::require_other_copies(&self.images, &self.members(), &request.old, images::DISCARD).await?;
        }
        let warning = self.changes.replace(&request.old, &request.new, request.force).await.map_err(refused)?;
        Ok(Response::new(pb::ReplaceMemberResponse { warning }))
    }

    async fn transfer_leader(
        &self,
        request: Request<pb::TransferLeaderRequest>,
    ) -> Result<Response<pb::TransferLeaderResponse>, Status> {
        let request = request.into_inner();
        if let Some(mut leader) = self.leader().await? {
            return leader.transfer_leader(request).await;
        }
        let (leader, took_ms) = self.changes.transfer(&request.to).await.map_err(refused)?;
        Ok(Response::new(pb::TransferLeaderResponse { leader, took_ms }))
    }

    type BackupStream = backup::service::Stream;

    async fn backup(&self, request: Request<pb::BackupRequest>) -> Result<Response<Self::BackupStream>, Status> {
        let view = self.front.store.read().await.map_err(unavailable)?;
        let manifest = backup::manifest(&self.cluster_id, self.epoch, &self.node, self.front.now());
        let images = images::has_flag(&request, backup::WITH_IMAGES).then(|| self.images.clone());
        Ok(backup::service::stream(backup::Contents { view, manifest, images }))
    }

    async fn join_tokens(&self, _: Request<pb::JoinTokensRequest>) -> Result<Response<pb::JoinTokensResponse>, Status> {
        let record = self.secret().await?;
        let (mut secret, internal) = (record.value(), |why: String| Status::internal(why));
        let stored = Trust::read(&secret);
        let mut trust = stored.clone();
        pki::join_tokens::rotate_expired(&mut trust, self.front.now()).map_err(|error| internal(error.to_string()))?;
        if trust != stored {
            trust.write(&mut secret).map_err(|error| internal(error.to_string()))?;
            let txn = state::Txn { ops: Vec::from_iter(api::change(&record, secret)), ..state::Txn::default() };
            if let state::Outcome::Refused(_) = self.front.store.propose(txn).await.map_err(unavailable)? {
                return Err(Status::unavailable("the tokens were changed at the same time; try again"));
            }
        }
        Ok(Response::new(pb::JoinTokensResponse { master: trust.master_token, worker: trust.worker_token }))
    }
}
