//! Takes one order from its stored step to a certificate, or to a failure with the time of the next attempt.

use crate::certificate::Leaf;
use crate::progress::{self, Progress};
use crate::requests::{Request, check_secret};
use crate::transport::Transport;
use crate::{Shared, account};
use anyhow::{Context, Result, anyhow, bail, ensure};
use edge_config::acme::{Challenge, ISSUER_ANNOTATION, Issuer};
use instant_acme::{
    Account, AuthorizationStatus, ChallengeStatus, ChallengeType, Identifier, NewOrder, Order, OrderStatus,
};
use objects::Event;
use objects::Timestamp;
use objects::views::Secret;
use rcgen::{CertificateParams, DistinguishedName, KeyPair, PublicKeyData};
use std::sync::Arc;
use std::time::Duration;

/// An attempt that takes longer fails, which frees its place. The next one continues the order.
const ATTEMPT_MAX: Duration = Duration::from_secs(300);
/// Unless the CA names a time, the pause between two polls of an order starts here, and grows by half up to `POLL_MAX`.
const POLL_MIN: Duration = Duration::from_millis(100);
const POLL_MAX: Duration = Duration::from_secs(1);
/// A worker that is slower than this may fail the challenge.
const BARRIERS_MAX: usize = 5;

struct Attempt {
    shared: Arc<Shared>,
    request: Request,
    issuer: Issuer,
    progress: Progress,
    transport: Transport,
    /// The CA may still be checking these.
    challenges: Vec<Challenge>,
}

impl Attempt {
    async fn tell(&self, reason: &str, message: &str) {
        let message = format!("Secret {:?}: {message}", self.request.secret.name);
        let event = if reason == "CertificateFailed" {
            Event::warning(reason, message)
        } else {
            Event::normal(reason, message)
        };
        self.shared.writer.tell(&self.request.owner, event).await;
    }

    async fn store(&self) -> Result<objects::Revision> {
        self.progress.store(&self.shared.writer, &self.request, &self.challenges).await
    }

    async fn resume_or_create(&mut self, account: &Account) -> Result<Order> {
        if let Some(url) = self.progress.url.clone() {
            match account.order(url).await {
                Ok(order) => {
                    self.tell("OrderResumed", "continuing the order").await;
                    return Ok(order);
                }
                Err(_) if self.transport.was_rejected() => self.progress.url = None,
                Err(error) => return Err(error.into()),
            }
        }
        let hosts: Vec<String> = self.request.hosts.keys().cloned().collect();
        let identifiers: Vec<Identifier> = hosts.iter().cloned().map(Identifier::Dns).collect();
        let order = account.new_order(&NewOrder::new(&identifiers)).await?;
        (self.progress.url, self.progress.key) =
            (Some(order.url().into()), KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.serialize_pem());
        self.store().await?;
        self.tell("OrderCreated", &format!("ordered a certificate for {}", hosts.join(", "))).await;
        Ok(order)
    }

    /// Makes all workers respond to the challenges, and then asks the CA to check them.
    async fn present(&mut self, order: &mut Order) -> Result<()> {
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            if authorization.status != AuthorizationStatus::Pending {
                continue;
            }
            let challenge = authorization.challenge(ChallengeType::Http01).context("the CA offers no HTTP-01")?;
            let host = challenge.identifier().to_string();
            let port = *self.request.hosts.get(&host).with_context(|| format!("the CA asks for the host {host:?}"))?;
            let response = challenge.key_authorization().as_str().into();
            self.challenges.push(Challenge { port, host, token: challenge.token.clone(), response });
        }
        let revision = self.store().await?;
        for _ in 0..BARRIERS_MAX {
            if (self.shared.barrier)(revision).await {
                break;
            }
        }
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            let is_pending = authorization.status == AuthorizationStatus::Pending;
            if let Some(mut challenge) = authorization.challenge(ChallengeType::Http01)
                && is_pending
                && challenge.status == ChallengeStatus::Pending
            {
                challenge.set_ready().await?;
            }
        }
        self.tell("ChallengePresented", "waiting for the CA to connect to port 80").await;
        Ok(())
    }

    async fn wait_while(&self, status: OrderStatus, order: &mut Order) -> Result<()> {
        let mut pause = POLL_MIN;
        while order.state().status == status {
            tokio::time::sleep(self.transport.retry_after().unwrap_or_default().max(pause)).await;
            pause = (pause * 3 / 2).min(POLL_MAX);
            order.refresh().await?;
        }
        Ok(())
    }

    async fn why_invalid(order: &mut Order) -> anyhow::Error {
        let of_order = order.state().error.as_ref().map(ToString::to_string);
        let mut authorizations = order.authorizations();
        while let Some(Ok(mut authorization)) = authorizations.next().await {
            if let Ok(state) = authorization.refresh().await
                && let Some(problem) = state.challenges.iter().find_map(|challenge| challenge.error.as_ref())
            {
                return anyhow!("{} must resolve to the cluster, with port 80 open: {problem}", state.identifier());
            }
        }
        anyhow!(of_order.unwrap_or_else(|| "the CA reports that the order is invalid".into()))
    }

    async fn obtain(&mut self) -> Result<String> {
        let account =
            account::open(&self.shared, &self.issuer, &self.request.secret.namespace, &self.transport).await?;
        let mut order = self.resume_or_create(&account).await?;
        if order.state().status == OrderStatus::Pending {
            self.present(&mut order).await?;
            self.wait_while(OrderStatus::Pending, &mut order).await?;
        }
        self.challenges.clear();
        if order.state().status == OrderStatus::Ready {
            let mut params = CertificateParams::new(Vec::from_iter(self.request.hosts.keys().cloned()))?;
            params.distinguished_name = DistinguishedName::new();
            let request = params.serialize_request(&KeyPair::from_pem(&self.progress.key)?)?;
            order.finalize_csr(request.der()).await?;
        }
        self.wait_while(OrderStatus::Processing, &mut order).await?;
        if order.state().status != OrderStatus::Valid {
            self.progress.url = None;
            bail!(Attempt::why_invalid(&mut order).await);
        }
        order.certificate().await?.context("the CA sent no certificate")
    }

    async fn issue(&mut self) -> Result<()> {
        let chain = self.obtain().await?;
        let (key, now) = (KeyPair::from_pem(&self.progress.key)?, self.shared.writer.front.now());
        let url = self.progress.url.take();
        let leaf = Leaf::parse(chain.as_bytes()).context("the CA sent a certificate that cannot be read")?;
        ensure!(leaf.covers(&self.request) && leaf.public_key == key.der_bytes(), "the CA sent a wrong certificate");
        ensure!(leaf.renew_at() > now, "the CA's certificate is already due for renewal; check this master's clock");
        // If the Secret cannot be written, the next attempt downloads the same certificate.
        self.progress.url = url;
        let (writer, data) = (&self.shared.writer, [("tls.crt", chain), ("tls.key", self.progress.key.clone())]);
        let annotation = (ISSUER_ANNOTATION, self.issuer.directory.as_str());
        writer
            .put(&self.request.secret, "kubernetes.io/tls", annotation, &data, |secret| {
                check_secret(Secret::of(secret))
            })
            .await?;
        self.progress.url = None;
        writer.delete(&progress::key(&self.request.secret)).await?;
        let (until, renewal) = (leaf.not_after.rfc3339(), leaf.renew_at().rfc3339());
        self.tell("CertificateIssued", &format!("the certificate is valid until {until}; renewing at {renewal}")).await;
        Ok(())
    }

    async fn fail(&mut self, error: &anyhow::Error) -> Result<()> {
        if error.downcast_ref::<instant_acme::Error>().is_some() && self.transport.was_rejected() {
            (self.progress.url, self.challenges) = (None, Vec::new());
        }
        if let Some(instant_acme::Error::Api(problem)) = error.downcast_ref() {
            let account =
                account::key(&self.shared.writer.front.store.view(), &self.issuer, &self.request.secret.namespace);
            if let Some(account) = account
                && problem.r#type.as_deref() == Some("urn:ietf:params:acme:error:accountDoesNotExist")
            {
                self.shared.writer.delete(&account).await?;
            }
        }
        let now = self.shared.writer.front.now();
        self.progress.fail(now, self.transport.retry_after().map(|wait| now.plus_secs(wait.as_secs().cast_signed())));
        let next = Timestamp(self.progress.retry_at_ms).rfc3339();
        self.tell("CertificateFailed", &format!("trying again at {next}: {error:#}")).await;
        self.store().await.map(drop)
    }
}

pub(crate) async fn run(shared: Arc<Shared>, request: Request, issuer: Issuer, progress: Progress) {
    let transport = Transport::to(&issuer);
    let mut attempt = Attempt { shared, request, issuer, progress, transport, challenges: Vec::new() };
    let issued = tokio::time::timeout(ATTEMPT_MAX, attempt.issue()).await;
    let Err(error) = issued.unwrap_or_else(|_| Err(anyhow!("the CA has not completed the order yet"))) else { return };
    if let Err(error) = attempt.fail(&error).await {
        tracing::warn!(%error, secret = %attempt.request.secret, "cannot record the failure of a certificate order");
        // Without the record, only this wait protects the CA's rate limits.
        tokio::time::sleep(ATTEMPT_MAX).await;
    }
}
