//! `/api/v1/certificate`: reports certificate status and triggers manual renewals.

use crate::auth::caller;
use crate::blocking::run_blocking;
use crate::call::{ApiResult, Call};
use crate::certificates::{certificate_statuses, pem};
use crate::problem::ApiError;
use dgate_api::messages::{CertificateStatus, Certificates};

pub(super) async fn list(call: Call) -> ApiResult<Certificates> {
    let mut items =
        run_blocking(move || ApiResult::Ok(certificate_statuses(&call.shared.gateway))).await?;
    let caller = caller();
    items.retain(|item| caller.can_read_namespace(&item.namespace));
    Ok(Certificates { items })
}

/// Looks up the certificate named in the request path.
async fn requested_certificate(call: &Call) -> ApiResult<CertificateStatus> {
    let gateway = call.shared.gateway.clone();
    let name = call
        .parameter("name")
        .trim_end_matches('.')
        .to_ascii_lowercase();
    let caller = caller();
    run_blocking(move || {
        // Several namespaces can use the same hostname, so prefer one that the caller can read.
        let with_name = certificate_statuses(&gateway)
            .into_iter()
            .filter(|item| item.name == name);
        let found = with_name.min_by_key(|item| !caller.can_read_namespace(&item.namespace));
        let found = found.ok_or_else(|| {
            ApiError::not_found(format!("`{name}` is not in the list of certificates"))
        })?;
        caller.require_namespace(&found.namespace, format_args!("certificate `{name}`"))?;
        ApiResult::Ok(found)
    })
    .await
}

pub(super) async fn get(call: Call) -> ApiResult<CertificateStatus> {
    let item = requested_certificate(&call).await?;
    Ok(CertificateStatus {
        pem: pem(&call.shared.gateway, &item),
        ..item
    })
}

#[cfg(feature = "run")]
pub(super) async fn local_root(call: Call) -> ApiResult<dgate_api::messages::LocalRoot> {
    let acme = call.shared.gateway.acme();
    let pem = acme.and_then(|acme| acme.local_root()).ok_or_else(|| {
        ApiError::not_found(
            "no local certificate authority exists: it is created when `proxy.tls.acme` issues or renews a certificate for a name such as `localhost`",
        )
    })?;
    Ok(dgate_api::messages::LocalRoot { pem })
}

#[cfg(feature = "run")]
pub(super) async fn renew(call: Call) -> ApiResult {
    use axum::response::IntoResponse;
    use dgate_api::messages::CertificateSource;

    let item = requested_certificate(&call).await?;
    let is_automatic = item.source != CertificateSource::Own;
    let acme = if is_automatic {
        call.shared.gateway.acme()
    } else {
        None
    };
    let Some(acme) = acme else {
        let detail = format!(
            "`{}` uses a manually configured certificate: replace or remove the domain's `cert`",
            item.name
        );
        return Err(ApiError::conflict("conflict", detail));
    };
    if let Some(error) = &item.error
        && item.next_try.is_none()
    {
        return Err(ApiError::conflict("conflict", error));
    }
    acme.request_renewal(&item.name).await.map_err(|error| {
        match error.downcast::<dgate_control::Rejection>() {
            Ok(rejection) => ApiError::from(*rejection),
            Err(other) => ApiError::internal(other.to_string()),
        }
    })?;
    Ok((
        http::StatusCode::ACCEPTED,
        crate::call::json_response(&item),
    )
        .into_response())
}
