//! The CertificateAuthority service: signs certificates for joining hosts, for renewals and for users.

use crate::cluster_service::ClusterService;
use authz::{Identity, Role};
use front::bearer::Impersonator;
use front::listen::{Caller, Peer};
use objects::kinds::node;
use objects::{Key, Value, registry};
use pki::recovery::{self, Claimant, KnownNode};
use pki::token::Token;
use pki::{Authority, Presented, join_tokens};
use protos::cluster as pb;
use protos::cluster::certificate_authority_server::CertificateAuthority;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::SystemTime;
use tonic::{Request, Response, Status};
use trust::{NAME, NAMESPACE, Trust};

fn known(caller: Option<Identity>) -> Result<Identity, Status> {
    caller.ok_or_else(|| Status::unauthenticated("a join token or a client certificate is required"))
}

/// The role and the expiry of a renewal. The caller gets the role that it has, under the name that it has. A reader gets
/// no more time, because an administrator chose how long its certificate lasts.
fn renewed(caller: Option<Identity>, presented: Option<&Presented>, name: &str) -> Result<(Role, SystemTime), Status> {
    let identity = known(caller)?;
    let role = Role::ALL.into_iter().find(|role| authz::roles::has(&identity, *role));
    let role = role.ok_or_else(|| Status::permission_denied("the client certificate has no role"))?;
    let presented =
        presented.ok_or_else(|| Status::permission_denied("only the holder of a certificate can renew it"))?;
    let own = identity.node().unwrap_or(&identity.user);
    if own != name {
        return Err(Status::permission_denied(format!(
            "the client certificate can only be renewed for the name {own}"
        )));
    }
    Ok((role, if role == Role::Reader { presented.not_after } else { SystemTime::now() + pki::VALIDITY }))
}

/// The role of a user's certificate. Administrators and masters can read the CA's key, so this gives them nothing new.
fn for_user(caller: Option<Identity>, role: &str) -> Result<Role, Status> {
    let identity = known(caller)?;
    if ![Role::Admin, Role::Master].iter().any(|own| authz::roles::has(&identity, *own)) {
        return Err(Status::permission_denied("only administrators and masters can request user certificates"));
    }
    let role = [Role::Admin, Role::Reader].into_iter().find(|known| known.name() == role).ok_or(role);
    role.map_err(|unknown| api_grpc::invalid("role", unknown, "must be admin or reader"))
}

/// A token that is not bound to a name gets the certificate of an existing node only on that node, while its worker is
/// down. That is how a worker replaces a lost or expired certificate.
fn may_take_name(existing: &Value, name: &str, peer: Option<IpAddr>, is_encrypted: bool) -> Result<(), Status> {
    let addresses = node::internal_addresses(existing);
    let remedy =
        format!("specify another name, delete the Node, or use a token from `balsa token create --name {name}`");
    // Behind NAT, many hosts have the same address.
    if is_encrypted {
        return Err(Status::permission_denied(format!("a worker is already named {name}; {remedy}")));
    }
    if !peer.is_some_and(|peer| addresses.contains(&peer)) {
        return Err(Status::permission_denied(format!(
            "a worker at another address is already named {name}; {remedy}"
        )));
    }
    if node::condition(existing, "Ready") == "True" {
        return Err(Status::unavailable(format!("a running worker is already named {name}; stop it, {remedy}")));
    }
    Ok(())
}

impl ClusterService {
    fn sign(&self, trust: &Trust, role: Role, name: &str, csr: &str, not_after: SystemTime) -> Result<String, Status> {
        if !self.ca().contains(trust.signer.certificate.trim()) {
            return Err(Status::unavailable(format!(
                "cannot issue a certificate: the Secret {NAMESPACE}/{NAME} contains a different CA than the one that \
                 the masters trust. Restore the Secret, for example from a backup"
            )));
        }
        let certificate = Authority::of(&trust.signer, trust).sign_until(role, name, csr, not_after);
        let certificate = certificate.map_err(|error| api_grpc::invalid("csr", "", &error.to_string()))?;
        tracing::info!(role = role.name(), name, "certificate issued");
        Ok(certificate)
    }

    fn grant_of_token(
        &self,
        trust: &Trust,
        request: &pb::IssueRequest,
        node: Option<&Value>,
        peer: Option<IpAddr>,
    ) -> Result<join_tokens::Grant, Status> {
        let token = Token::parse(&request.token).map_err(|error| api_grpc::invalid("token", "", &error.to_string()))?;
        let grant = join_tokens::check(trust, &token, &request.name, self.front.now());
        let grant = grant.map_err(|rejection| Status::permission_denied(rejection.to_string()))?;
        if let (Role::Worker, false, Some(existing)) = (grant.role, grant.is_bound, node) {
            let is_encrypted = objects::encryption::Settings::of(&self.front.store.view()).is_on;
            may_take_name(existing, &request.name, peer, is_encrypted)?;
        }
        Ok(grant)
    }
}

#[tonic::async_trait]
impl CertificateAuthority for ClusterService {
    async fn revocations(
        &self,
        request: Request<pb::RevocationsRequest>,
    ) -> Result<Response<pb::RevocationsResponse>, Status> {
        let caller = known(request.extensions().get::<Caller>().and_then(|caller| caller.0.clone()))?;
        if ![Role::Master, Role::Worker].iter().any(|role| authz::roles::has(&caller, *role)) {
            return Err(Status::permission_denied("only masters and workers can read the revocations"));
        }
        let trust = Trust::read(&self.secret().await?.value());
        Ok(Response::new(pb::RevocationsResponse {
            generations: trust.extras.revoked.into_iter().collect(),
            api_addresses: self.members().into_iter().map(|member| member.api_addr).collect(),
        }))
    }

    async fn recover(&self, request: Request<pb::RecoverRequest>) -> Result<Response<pb::RecoverResponse>, Status> {
        let request = request.into_inner();
        let rejected = |rejection: recovery::Rejection| Status::permission_denied(rejection.to_string());
        let trust = Trust::read(&self.secret().await?.value());
        let claimant = Claimant::verify(&trust, &request.certificate, &request.csr, &request.signature);
        let claimant = claimant.map_err(rejected)?;
        let view = self.front.store.view();
        let node = view.get(&Key::new(registry::NODE, "", &claimant.node)).map(|node| KnownNode {
            is_ready: node::Summary::of(node).ready == "True",
            key_digest: node.annotation(trust::CERTIFICATE_KEY),
        });
        let succession = |one: &trust::Succession| pb::CaSuccession {
            successor: one.successor.clone(),
            signature: hex::decode(&one.signature).unwrap_or_default().into(),
        };
        let successions = trust.extras.successions.iter().map(succession).collect();
        if claimant.decide(node).map_err(rejected)? == recovery::Outcome::Retired {
            return Ok(Response::new(pb::RecoverResponse { successions, retired: true, ..Default::default() }));
        }
        let full_term = SystemTime::now() + pki::VALIDITY;
        let certificate = self.sign(&trust, Role::Worker, &claimant.node, &request.csr, full_term)?;
        Ok(Response::new(pb::RecoverResponse { successions, retired: false, certificate, ca: trust.bundle() }))
    }

    async fn issue(&self, request: Request<pb::IssueRequest>) -> Result<Response<pb::IssueResponse>, Status> {
        let (_, extensions, request) = request.into_parts();
        let mut caller = extensions.get::<Caller>().and_then(|caller| caller.0.clone());
        let mut presented = extensions.get::<Arc<Presented>>().map(Arc::as_ref);
        let trust = Trust::read(&self.secret().await?.value());
        // The listener may not have applied the latest revocation yet.
        let standing = pki::Standing { revoked: trust.extras.revoked.clone(), ..Default::default() };
        if presented.is_some_and(|presented| standing.is_revoked(presented)) {
            caller = None;
        }
        if extensions.get::<Impersonator>().is_some() {
            presented = None;
        }
        let node = self.front.store.view().get(&Key::new(registry::NODE, "", &request.name)).map(|node| node.value());
        let (peer, full_term) = (extensions.get::<Peer>().map(|peer| peer.0), SystemTime::now() + pki::VALIDITY);
        let mut gets_host_token = false;
        let (role, not_after) = match (request.token.as_str(), request.role.as_str()) {
            ("", "") => renewed(caller, presented, &request.name)?,
            ("", role) => (for_user(caller, role)?, full_term),
            (_, "") => {
                let grant = self.grant_of_token(&trust, &request, node.as_ref(), peer)?;
                // A host token could not take the name of an existing node.
                gets_host_token = !(grant.is_bound && node.is_some());
                (grant.role, full_term)
            }
            (_, role) => {
                let why = "must be empty when a token is specified, because the token determines the role";
                return Err(api_grpc::invalid("role", role, why));
            }
        };
        if !objects::validate::is_dns_subdomain(&request.name) {
            return Err(api_grpc::invalid("name", &request.name, "must be a lowercase DNS name"));
        }
        let certificate = self.sign(&trust, role, &request.name, &request.csr, not_after)?;
        let mut host_token = String::new();
        // Masters of feature level 6 do not accept one.
        if gets_host_token && self.front.store.view().state().feature_level() >= 7 {
            host_token = join_tokens::of_host(&trust, role, &request.name)
                .map_err(|error| Status::internal(error.to_string()))?;
        }
        let ready = node.iter().filter(|node| role == Role::Worker && node::condition(node, "Ready") == "True");
        Ok(Response::new(pb::IssueResponse {
            certificate,
            ca: trust.bundle(),
            cluster_id: self.cluster_id.clone(),
            epoch: self.epoch,
            members: if role == Role::Master { self.members() } else { Vec::new() },
            api_addresses: self.members().into_iter().map(|member| member.api_addr).collect(),
            vip: self.vip.clone().unwrap_or_default(),
            profile: self.profile.clone(),
            host_token,
            has_plain_network: !objects::encryption::Settings::of(&self.front.store.view()).is_on,
            ready_node_addresses: ready.flat_map(node::internal_addresses).map(|address| address.to_string()).collect(),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_proves_a_name_only_without_encryption() {
        let node = objects::json!({"status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.1"}]}});
        let take = |is_encrypted| may_take_name(&node, "a", Some([192, 0, 2, 1].into()), is_encrypted);
        assert!(take(false).is_ok());
        assert!(take(true).unwrap_err().message().contains("balsa token create --name a"));
    }
}
