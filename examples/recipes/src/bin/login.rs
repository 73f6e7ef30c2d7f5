//! Adds a session-based login in front of a gateway. Upstreams receive the username in `X-User`.
//!
//! ```text
//! cd examples/recipes && PASSWORD=secret cargo run --bin login
//! curl -c jar --json '{"user": "ann", "password": "secret"}' http://localhost:8080/login
//! curl -b jar http://localhost:8080/app
//! ```

use axum::extract::State;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::IntoResponse;
use axum::{Json, routing::post};
use dgate::{BoxError, DGate, Request, Response};
use http::{HeaderMap, HeaderValue, StatusCode, header};
use moka::sync::Cache;
use sha2::{Digest, Sha256};
use std::time::Duration;

#[derive(Clone)]
struct Accounts {
    /// The password of the only user, `ann`. Replace it with your user database and its password
    /// hashes.
    password: String,
    /// Usernames by session ID.
    sessions: Cache<String, HeaderValue>,
}

#[derive(serde::Deserialize)]
struct Login {
    user: String,
    password: String,
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let accounts = Accounts {
        password: std::env::var("PASSWORD").map_err(|_| "set the variable PASSWORD")?,
        sessions: Cache::builder()
            .max_capacity(100_000)
            .time_to_live(Duration::from_secs(3600))
            .build(),
    };
    let sessions = from_fn_with_state(accounts.clone(), require_session);
    let gateway = DGate::builder()
        .layer(dgate::layer::axum(sessions))
        .route("/login", post(log_in).delete(log_out).with_state(accounts))
        .config_file("dgate.yaml");
    Ok(gateway.run().await?)
}

async fn require_session(
    State(accounts): State<Accounts>,
    mut req: Request,
    next: Next,
) -> Response {
    // Clients must not set this header themselves. Some servers read `_` as `-`.
    req.headers_mut().remove("x-user");
    req.headers_mut().remove("x_user");
    if let Some(user) = session_id(req.headers()).and_then(|id| accounts.sessions.get(id)) {
        req.headers_mut().insert("x-user", user);
    } else if req.uri().path() != "/login" {
        return (StatusCode::UNAUTHORIZED, "log in first\n").into_response();
    }
    next.run(req).await
}

async fn log_in(
    State(accounts): State<Accounts>,
    Json(login): Json<Login>,
) -> Result<Response, StatusCode> {
    // Compare digests, so that timing does not leak the password.
    if login.user != "ann" || Sha256::digest(&login.password) != Sha256::digest(&accounts.password)
    {
        return Err(StatusCode::UNAUTHORIZED);
    }
    let mut random = [0; 32];
    getrandom::fill(&mut random).map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)?;
    let id = data_encoding::HEXLOWER.encode(&random);
    let cookie = format!("session={id}; Path=/; HttpOnly; Secure; SameSite=Lax");
    accounts
        .sessions
        .insert(id, HeaderValue::from_static("ann"));
    Ok([(header::SET_COOKIE, cookie)].into_response())
}

async fn log_out(State(accounts): State<Accounts>, headers: HeaderMap) {
    if let Some(id) = session_id(&headers) {
        accounts.sessions.invalidate(id);
    }
}

fn session_id(headers: &HeaderMap) -> Option<&str> {
    let mut cookies = headers.get(header::COOKIE)?.to_str().ok()?.split(';');
    cookies.find_map(|cookie| cookie.trim().strip_prefix("session="))
}
