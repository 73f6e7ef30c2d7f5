//! Obtains a certificate from the certificate authority (CA), placing one order per challenge type
//! until one succeeds.

use super::authority::{Authority, identifier};
use super::dns_locks::MAX_CACHE_TIME;
use super::failure::{Failure, FailureKind};
use super::names::{ManagedName, example_host};
use super::records::{Certificate, Challenge};
use super::schedule::RenewalPlan;
use super::transport::capture_retry_after;
use super::{Acme, hook};
use dgate_core::internal::backoff::ExponentialBackoff;
use instant_acme::{
    Account, AuthorizationStatus, ChallengeHandle, ChallengeType, Identifier, NewOrder, Order,
    OrderStatus,
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use std::net::IpAddr;
use std::sync::OnceLock;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const LOG_TARGET: &str = "dgate::acme::order";

/// The timeout applied separately to validation and signing.
const STEP_TIMEOUT: Duration = Duration::from_secs(300);
/// The signing timeout if the CA sends `Retry-After`. Some CAs wait for manual approval.
const EXTENDED_SIGNING_TIMEOUT: Duration = Duration::from_hours(1);
/// The backoff for polling an order, unless the CA requests a longer delay.
const POLL_BACKOFF: ExponentialBackoff =
    ExponentialBackoff::new(Duration::from_millis(250), Duration::from_secs(10));
/// The delays before retrying DNS-01 after a [`FailureKind::StaleRecord`]. The first exceeds a
/// one-minute TTL, and their sum exceeds [`MAX_CACHE_TIME`].
const STALE_RECORD_DELAYS: [Duration; 2] = [Duration::from_secs(61), Duration::from_mins(4)];
const DNS_01: &str = "DNS-01";

/// A challenge type and its label in messages and stored records.
struct Method {
    kind: ChallengeType,
    label: &'static str,
}

/// Returns the challenge types to try, starting with the one that succeeded last time.
fn methods(name: &str, may_use_hook: bool, plan: &RenewalPlan) -> Vec<Method> {
    // A name that fails HTTP-01 is usually not publicly reachable, so DNS-01 precedes TLS-ALPN-01.
    let mut all = vec![
        Method {
            kind: ChallengeType::Http01,
            label: "HTTP-01",
        },
        Method {
            kind: ChallengeType::Dns01,
            label: DNS_01,
        },
        Method {
            kind: ChallengeType::TlsAlpn01,
            label: "TLS-ALPN-01",
        },
    ];
    let needs_dns =
        hook::is_required_for(name) || plan.retries_only_dns(dgate_control::clock::now());
    all.retain(|method| match method.kind {
        ChallengeType::Dns01 => may_use_hook,
        _ => !needs_dns,
    });
    let old = plan.certificate.as_deref();
    let proven_by = old.and_then(|old| old.proven_by.as_deref());
    all.sort_by_key(|method| Some(method.label) != proven_by);
    all
}

/// Obtains a certificate to replace the one in `plan`, if any.
pub(super) async fn obtain(
    authority: &Authority,
    name: &str,
    managed_name: &ManagedName,
    plan: &RenewalPlan,
) -> Result<Certificate, Failure> {
    // On-demand names belong to customers, whose DNS zones the hook cannot access. DNS-01 cannot
    // validate an IP address (RFC 8738 §7).
    let may_use_hook = authority.acme.settings.hook.is_some()
        && !managed_name.is_on_demand()
        && name.parse::<IpAddr>().is_err();
    let mut failures = Vec::new();
    for Method { kind, label } in methods(name, may_use_hook, plan) {
        match validated_order(authority, name, &kind, plan.predecessor()).await {
            Ok(order) => {
                let mut certificate = finalize(authority, order, name).await?;
                certificate.proven_by = Some(label.to_owned());
                return Ok(certificate);
            }
            Err(OrderError::Challenge(failure)) => failures.push((label, failure)),
            Err(OrderError::Fatal(failure)) => {
                if failures.is_empty() || failure.kind == FailureKind::RateLimited {
                    return Err(failure);
                }
                failures.push((label, failure));
                break;
            }
        }
    }
    Err(merge_failures(&failures))
}

/// An order failure, classified by whether the attempt can continue.
enum OrderError {
    /// Another type of challenge may succeed.
    Challenge(Failure),
    /// The whole attempt must stop.
    Fatal(Failure),
}

/// Merges the failures of all challenge types into one.
fn merge_failures(failures: &[(&str, Failure)]) -> Failure {
    let mut kind = FailureKind::Outage;
    let mut reasons = Vec::new();
    let mut retry_after = None;
    let mut is_dns_interrupted = false;
    for (label, failure) in failures {
        // A failed validation counts against the CA's rate limits regardless of later errors.
        if matches!(
            failure.kind,
            FailureKind::ValidationFailed | FailureKind::StaleRecord
        ) {
            kind = FailureKind::ValidationFailed;
        } else if kind.is_outage() && !failure.kind.is_outage() {
            kind = FailureKind::Rejected;
        }
        is_dns_interrupted |= *label == DNS_01 && failure.kind.is_outage();
        retry_after = retry_after.max(failure.retry_after);
        reasons.push(format!("{label}: {failure}"));
    }
    Failure {
        retry_after,
        is_dns_interrupted,
        ..Failure::new(kind, reasons.join("; "))
    }
}

/// Returns a validated order that is ready to be finalized. A failed challenge invalidates its
/// order, so each retry places a new one.
async fn validated_order(
    authority: &Authority,
    name: &str,
    kind: &ChallengeType,
    old: Option<&Certificate>,
) -> Result<Order, OrderError> {
    let mut delays = STALE_RECORD_DELAYS.into_iter();
    let mut suspects_cache = false;
    loop {
        let placed = place_order(authority, name, old).await;
        let mut order = placed.map_err(OrderError::Fatal)?;
        let Err(failure) = validate(authority, &mut order, name, kind).await else {
            return Ok(order);
        };
        match failure.kind {
            FailureKind::StaleRecord => suspects_cache = true,
            FailureKind::ValidationFailed if suspects_cache => {}
            FailureKind::ValidationFailed | FailureKind::Rejected | FailureKind::HookOutage => {
                return Err(OrderError::Challenge(failure));
            }
            FailureKind::Outage | FailureKind::RateLimited | FailureKind::UnknownAccount => {
                return Err(OrderError::Fatal(failure));
            }
        }
        let Some(delay) = delays.next() else {
            return Err(OrderError::Challenge(failure));
        };
        tracing::warn!(
            target: LOG_TARGET, name, error = %failure, seconds = delay.as_secs(),
            "the authority may have cached the previous value of the DNS record: retrying after a delay"
        );
        sleep(delay).await;
    }
}

/// Places an order, with a new account if the authority has lost or closed the stored one.
async fn place_order(
    authority: &Authority,
    name: &str,
    old: Option<&Certificate>,
) -> Result<Order, Failure> {
    let account = authority.account().await?;
    let config = &authority.acme.settings.config;
    let profile = config.profile.as_deref();
    if let Some(profile) = profile {
        check_profile(&account, profile)?;
    }
    let old = old.filter(|old| old.directory == config.url());
    match place_order_as(&account, name, profile, old).await {
        Err(failure)
            if failure.kind == FailureKind::UnknownAccount
                || failure.text.contains("deactivated") =>
        {
            place_order_as(&authority.replace(&account).await?, name, profile, None).await
        }
        result => result,
    }
}

/// Checks that the CA offers `profile`. A CA without profile support would ignore the field and
/// issue the wrong kind of certificate.
fn check_profile(account: &Account, profile: &str) -> Result<(), Failure> {
    let mut offered: Vec<_> = account.profiles().map(|offer| offer.name).collect();
    if offered.contains(&profile) {
        return Ok(());
    }
    offered.sort_unstable();
    let advice = if offered.is_empty() {
        "remove `proxy.tls.acme.profile`".to_owned()
    } else {
        format!(
            "set `proxy.tls.acme.profile` to one of `{}`",
            offered.join("`, `")
        )
    };
    Err(Failure::rejected(format!(
        "the authority has no profile `{profile}`: {advice}"
    )))
}

async fn place_order_as(
    account: &Account,
    name: &str,
    profile: Option<&str>,
    old: Option<&Certificate>,
) -> Result<Order, Failure> {
    let names = [match name.parse::<IpAddr>() {
        Ok(address) => Identifier::Ip(address),
        Err(_) => Identifier::Dns(name.to_owned()),
    }];
    let new_order = || match profile {
        Some(profile) => NewOrder::new(&names).profile(profile),
        None => NewOrder::new(&names),
    };
    if let Some(id) = old.and_then(identifier) {
        match account
            .new_order(&new_order().replaces(id))
            .await
            .map_err(Failure::from)
        {
            // The CA does not support ARI or rejects this certificate as the predecessor.
            Err(failure) if failure.kind == FailureKind::Rejected => {}
            result => return result,
        }
    }
    Ok(account.new_order(&new_order()).await?)
}

/// Proves control of the name. The response to the challenge is removed afterwards.
async fn validate(
    authority: &Authority,
    order: &mut Order,
    name: &str,
    kind: &ChallengeType,
) -> Result<(), Failure> {
    let acme = &authority.acme;
    let mut authorizations = order.authorizations();
    let mut authorization = match authorizations.next().await.transpose()? {
        Some(authorization) if authorization.status != AuthorizationStatus::Valid => authorization,
        // The CA reused an earlier authorization.
        _ => return wait_while(order, OrderStatus::Pending, None).await,
    };
    let mut challenge = authorization
        .challenge(kind.clone())
        .ok_or_else(|| Failure::rejected("the authority does not offer this challenge"))?;
    let proof = challenge.key_authorization();
    let text = proof.as_str().to_owned();
    let value = proof.dns_value();
    let mut record = match kind {
        ChallengeType::Dns01 => Some(hook::Record::new(acme, name, value).await?),
        _ => None,
    };
    let mut result = match &mut record {
        Some(record) => record.present().await,
        None => publish(authority, name, text).await,
    };
    if result.is_ok() {
        result = match request_validation(&mut challenge).await {
            Ok(delay) => wait_while(order, OrderStatus::Pending, delay).await,
            Err(failure) => Err(failure),
        };
    }
    match record {
        Some(record) => {
            if let Err(failure) = &mut result
                && failure.kind == FailureKind::ValidationFailed
                && (record.follows_accepted_challenge()
                    || has_recent_certificate_by_dns(acme, name))
            {
                failure.kind = FailureKind::StaleRecord;
            }
            record.remove(result.is_ok()).await;
        }
        None => {
            if let Err(error) = acme.records.challenges.delete(name).await {
                tracing::warn!(target: LOG_TARGET, name, %error, "cannot remove the response to a challenge");
            }
        }
    }
    result
}

/// Returns whether DNS-01 recently validated the domain or its wildcard. Stored certificates are
/// used because they survive restarts and leader changes.
fn has_recent_certificate_by_dns(acme: &Acme, name: &str) -> bool {
    let domain = name.trim_start_matches("*.");
    let since = dgate_control::clock::now() - MAX_CACHE_TIME;
    [domain.to_owned(), format!("*.{domain}")]
        .iter()
        .filter_map(|name| acme.records.certificates.get(name))
        .any(|stored| stored.obtained > since && stored.proven_by.as_deref() == Some(DNS_01))
}

/// Requests validation and returns `Retry-After`. If the response is lost, the CA may already be
/// validating, so the request is retried while the challenge response is still published.
async fn request_validation(
    challenge: &mut ChallengeHandle<'_>,
) -> Result<Option<Duration>, Failure> {
    let deadline = Instant::now() + STEP_TIMEOUT;
    let mut delay = POLL_BACKOFF.initial();
    loop {
        match capture_retry_after(challenge.set_ready()).await {
            Ok(retry_delay) => return Ok(retry_delay),
            // Some CAs reject a repeated request. Polling the order reveals the result.
            Err(failure)
                if delay > POLL_BACKOFF.initial() && failure.kind == FailureKind::Rejected =>
            {
                return Ok(None);
            }
            Err(failure) => wait_if_transient(failure, deadline).await?,
        }
        sleep(delay).await;
        delay = POLL_BACKOFF.after(delay);
    }
}

/// Stores the challenge response and waits until every reachable node can serve it.
async fn publish(
    authority: &Authority,
    name: &str,
    key_authorization: String,
) -> Result<(), Failure> {
    let acme = &authority.acme;
    let challenge = Challenge {
        key_authorization,
        tls: OnceLock::new(),
    };
    let expires_at = dgate_control::clock::now() + 3 * STEP_TIMEOUT;
    acme.records
        .challenges
        .put(name, &challenge, Some(expires_at))
        .await
        .map_err(Failure::from_storage_error)?;
    if let Some(log) = acme.control.ledger().log().cloned() {
        let _ =
            dgate_model::blocking::spawn_blocking(move || log.wait_until_members_applied()).await;
    }
    Ok(())
}

/// Polls an order until it leaves `status`. `retry_delay` is the last response's `Retry-After`. The
/// polling loop in instant-acme is not used because it fails on the first lost response.
async fn wait_while(
    order: &mut Order,
    status: OrderStatus,
    mut retry_delay: Option<Duration>,
) -> Result<(), Failure> {
    let start = Instant::now();
    let mut limit = STEP_TIMEOUT;
    let mut delay = POLL_BACKOFF.initial();
    while order.state().status == status {
        if retry_delay.is_some() && status == OrderStatus::Processing {
            limit = EXTENDED_SIGNING_TIMEOUT;
        }
        if start.elapsed() > limit {
            let mut text = format!("the authority has not finished within {limit:?}");
            if status == OrderStatus::Pending
                && let Some(error) = last_error(order).await
            {
                text = format!("{text}: {error}");
            }
            return Err(Failure::rejected(text));
        }
        // Ignore a delay longer than the timeout, which would only make the order fail.
        let usable = retry_delay
            .take()
            .filter(|retry_delay| *retry_delay <= limit);
        sleep(delay.max(usable.unwrap_or_default())).await;
        delay = POLL_BACKOFF.after(delay);
        match capture_retry_after(order.refresh()).await {
            Ok(next) => retry_delay = next,
            Err(failure) => wait_if_transient(failure, start + limit).await?,
        }
    }
    match order.state().status {
        OrderStatus::Invalid => {
            let error = last_error(order).await;
            let text = error
                .as_deref()
                .unwrap_or("the authority has rejected the order without a reason");
            Err(Failure::new(FailureKind::ValidationFailed, text))
        }
        _ => Ok(()),
    }
}

/// Sleeps for a transient failure's `Retry-After`. Returns the failure if it is permanent or the
/// delay would exceed `deadline`.
async fn wait_if_transient(failure: Failure, deadline: Instant) -> Result<(), Failure> {
    let retry_delay = failure
        .retry_after
        .map(|at| at - dgate_control::clock::now());
    let delay = retry_delay
        .and_then(|delay| delay.try_into().ok())
        .unwrap_or(Duration::ZERO);
    // Request rate limits reset within seconds, whereas a new order would count against other
    // limits.
    let is_brief_limit = failure.kind == FailureKind::RateLimited && retry_delay.is_some();
    let is_temporary = failure.kind == FailureKind::Outage || is_brief_limit;
    if !is_temporary || delay >= deadline - Instant::now() {
        return Err(failure);
    }
    sleep(delay).await;
    Ok(())
}

/// Returns why an order is invalid or still pending. Let's Encrypt reports this only on the
/// challenge.
async fn last_error(order: &mut Order) -> Option<String> {
    let mut problem = order.state().error.clone();
    if let Some(Ok(mut authorization)) = order.authorizations().next().await
        && let Ok(state) = authorization.refresh().await
    {
        problem = state
            .challenges
            .iter()
            .find_map(|challenge| challenge.error.clone())
            .or(problem);
    }
    problem.map(|problem| Failure::from(&problem).text)
}

/// Generates a key, finalizes the order and verifies the issued certificate.
async fn finalize(
    authority: &Authority,
    mut order: Order,
    name: &str,
) -> Result<Certificate, Failure> {
    let (key, request) = signing_request(name)
        .map_err(|error| Failure::rejected(format!("cannot generate a key: {error}")))?;
    // The CA may already have issued the certificate and counted it against its rate limits. Report
    // an outage as a rejection, so that the longer backoff applies before the next order.
    let chain = fetch_chain(&mut order, &request)
        .await
        .map_err(|failure| match failure.kind {
            FailureKind::RateLimited => failure,
            _ => Failure {
                kind: FailureKind::Rejected,
                ..failure
            },
        })?;
    let certificate = Certificate::new(chain, key, authority.acme.settings.config.url());
    match certificate.served() {
        Some(served) if served.is_for(&example_host(name)) && certificate.cert_info().is_some() => {
            Ok(certificate)
        }
        _ => Err(Failure::rejected(
            "the authority has sent a certificate that does not match the name or the key",
        )),
    }
}

/// Generates a PEM key and its CSR. A key generated by instant-acme would be discarded if the
/// response were lost.
fn signing_request(name: &str) -> Result<(String, Vec<u8>), rcgen::Error> {
    let mut params = CertificateParams::new([name.to_owned()])?;
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    params.distinguished_name = DistinguishedName::new();
    Ok((
        key.serialize_pem(),
        params.serialize_request(&key)?.der().to_vec(),
    ))
}

/// Finalizes a ready order and downloads the chain. After a lost response, resumes from the order's
/// current status.
async fn fetch_chain(order: &mut Order, request: &[u8]) -> Result<String, Failure> {
    let deadline = Instant::now() + STEP_TIMEOUT;
    let mut delay = POLL_BACKOFF.initial();
    let mut is_status_current = true;
    loop {
        let remaining_steps = async {
            let mut retry_delay = None;
            if !is_status_current {
                retry_delay = capture_retry_after(order.refresh()).await?;
            }
            if order.state().status == OrderStatus::Ready {
                retry_delay = capture_retry_after(order.finalize_csr(request)).await?;
            }
            wait_while(order, OrderStatus::Processing, retry_delay).await?;
            Ok(order.certificate().await?.unwrap_or_default())
        };
        match remaining_steps.await {
            Ok(chain) => return Ok(chain),
            Err(failure) => wait_if_transient(failure, deadline).await?,
        }
        sleep(delay).await;
        delay = POLL_BACKOFF.after(delay);
        is_status_current = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_have_p_256_keys() {
        let (pem, _) = signing_request("a.test").unwrap();
        let key = KeyPair::from_pem(&pem).unwrap();
        assert_eq!(key.algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
    }
}
