//! The HTTP client of the ACME library. It remembers the status and the `Retry-After` of the last response.

use bytes::Bytes;
use edge_config::acme::Issuer;
use http::header::RETRY_AFTER;
use http::{HeaderMap, Request, StatusCode};
use http_body_util::{BodyExt, Full};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

const TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_BYTES_MAX: usize = 256 << 10;
const RETRY_AFTER_MAX: Duration = Duration::from_secs(30 * 86_400);

#[derive(Clone, Default)]
pub(crate) struct Transport {
    roots: Arc<str>,
    retry_after: Arc<Mutex<Option<Duration>>>,
    status: Arc<Mutex<Option<StatusCode>>>,
}

fn retry_after(headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    let wait = match text.parse() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => httpdate::parse_http_date(text).ok()?.duration_since(now).unwrap_or_default(),
    };
    Some(wait.min(RETRY_AFTER_MAX))
}

impl Transport {
    pub(crate) fn to(issuer: &Issuer) -> Transport {
        Transport { roots: issuer.roots.as_str().into(), ..Transport::default() }
    }

    pub(crate) fn retry_after(&self) -> Option<Duration> {
        *self.retry_after.lock()
    }

    /// Whether the CA has just responded that it does not accept an order or does not know it. The `status` of a problem
    /// document is optional, and step-ca never sends it.
    pub(crate) fn was_rejected(&self) -> bool {
        self.status.lock().is_some_and(|status| (400..=404).contains(&status.as_u16()))
    }

    fn record(&self, response: &http::Response<Bytes>) {
        *self.status.lock() = Some(response.status());
        *self.retry_after.lock() = retry_after(response.headers(), SystemTime::now());
    }

    async fn send(&self, request: Request<Bytes>) -> std::io::Result<http::Response<Bytes>> {
        let trust = if self.roots.is_empty() { None } else { Some(outbound::Trust::bundle(self.roots.as_bytes())?) };
        let call = outbound::Call { trust, timeout: TIMEOUT, response_bytes_max: RESPONSE_BYTES_MAX };
        *self.status.lock() = None;
        let response = call.send(request).await?;
        self.record(&response);
        Ok(response)
    }
}

impl HttpClient for Transport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let transport = self.clone();
        Box::pin(async move {
            if request.uri().scheme_str() != Some("https") {
                return Err(Error::Str("the CA named a URL without https"));
            }
            let (head, body) = request.into_parts();
            let Ok(body) = body.collect().await;
            let sent = transport.send(Request::from_parts(head, body.to_bytes())).await;
            Ok(sent.map_err(|error| Error::Other(error.into()))?.map(Full::new).into())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        let seconds = |text: &str| {
            let headers = HeaderMap::from_iter([(RETRY_AFTER, text.parse().unwrap())]);
            retry_after(&headers, SystemTime::UNIX_EPOCH).map(|wait| wait.as_secs())
        };
        assert_eq!([seconds("120"), seconds("Thu, 01 Jan 1970 01:00:00 GMT")], [Some(120), Some(3_600)]);
        assert_eq!([seconds("18446744073709551615"), seconds("soon")], [Some(RETRY_AFTER_MAX.as_secs()), None]);
    }

    #[test]
    fn a_rejection_is_recognized_by_the_http_status_alone() {
        let was_rejected = |status: u16| {
            let transport = Transport::default();
            transport.record(&http::Response::builder().status(status).body(Bytes::from("{}")).unwrap());
            transport.was_rejected()
        };
        assert_eq!([200, 400, 404, 429, 503].map(was_rejected), [false, true, true, false, false]);
    }
}
