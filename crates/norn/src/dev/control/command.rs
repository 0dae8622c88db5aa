//! `norn dev fault`: arms a fault through the control port of a running cluster.

use std::io;

use axum::body::{Body, to_bytes};
use axum::http::{Request, Uri, header};
use bytes::Bytes;
use clap::Args;
use futures::future::join;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use norn_env::clock::{self, Duration};
use norn_env::net::Stream;
use serde::Deserialize;
use serde_json::json;

use super::{EXCHANGE_TIMEOUT, WAIT_SECONDS_MAX};
use crate::dev::faults::{FaultId, Spec, State};
use crate::failed::Failed;
use crate::output::printable;

const RESPONSE_BYTES_MAX: usize = 1 << 20;

#[derive(Args, Clone, Debug)]
pub struct FaultArgs {
    #[command(flatten)]
    spec: Spec,
    /// Wait this long for the fault to strike, and fail if it does not
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=WAIT_SECONDS_MAX))]
    wait: Option<u64>,
    /// The control port, as `norn dev` prints it
    #[arg(long, env = "NORN_DEV_URL")]
    url: Option<Uri>,
}

/// The fields of a fault or of a refusal that the command prints.
#[derive(Default, Deserialize)]
struct ControlResponse {
    id: Option<FaultId>,
    state: Option<State>,
    effect: Option<String>,
    error: Option<String>,
}

pub async fn request_fault(args: FaultArgs) -> Result<String, Failed> {
    let Some(url) = &args.url else {
        return Err(Failed::because(
            "set NORN_DEV_URL or --url: `norn dev` prints that variable, or gives it to its command",
        ));
    };
    let (None | Some("http"), Some(host), Some(port)) = (url.scheme_str(), url.host(), url.port_u16()) else {
        return Err(Failed::because(format!(
            "{url} is not the address of a control port: use http://HOST:PORT"
        )));
    };
    let seconds = args.wait.unwrap_or(0);
    let body = post(host, port, &args.spec, seconds).await;
    let body = body.map_err(|error| {
        Failed::because(format!(
            "could not ask {url}: {error}; is this the NORN_DEV_URL of a running cluster?"
        ))
    })?;

    match serde_json::from_slice::<ControlResponse>(&body).unwrap_or_default() {
        ControlResponse { error: Some(error), .. } => Err(Failed::because(printable(&error))),
        ControlResponse { id: None, .. } => {
            Err(Failed::because(format!("{url} is not the control port of norn dev")))
        }
        ControlResponse { id: Some(id), .. } if args.wait.is_none() => Ok(format!("fault {id} is armed\n")),
        ControlResponse { id: Some(id), effect: Some(effect), .. } => {
            Ok(format!("fault {id} has struck: {}\n", printable(&effect)))
        }
        ControlResponse { id: Some(id), state: Some(State::Cancelled), .. } => {
            Err(Failed::because(format!("fault {id} was disarmed before it struck")))
        }
        ControlResponse { id: Some(id), .. } => Err(Failed::because(format!(
            "fault {id} has not struck within {seconds} s, and may still strike"
        ))),
    }
}

async fn post(host: &str, port: u16, spec: &Spec, wait_seconds: u64) -> io::Result<Bytes> {
    let request = Request::post(format!("/faults?wait={wait_seconds}"))
        .header(header::HOST, format!("{host}:{port}"))
        .header(header::CONTENT_TYPE, "application/json")
        .header(header::CONNECTION, "close")
        .body(json!(spec).to_string())
        .map_err(io::Error::other)?;

    let deadline = clock::now() + EXCHANGE_TIMEOUT;
    let stream = Stream::connect_to(host.trim_matches(['[', ']']), port, deadline).await?;
    let (mut sender, connection) =
        http1::handshake::<_, String>(TokioIo::new(stream.into_io())).await.map_err(io::Error::other)?;
    let exchange = async move {
        let response = sender.send_request(request).await.map_err(io::Error::other)?;
        to_bytes(Body::new(response.into_body()), RESPONSE_BYTES_MAX).await.map_err(io::Error::other)
    };
    // The exchange gets the errors of the connection too.
    let (body, _closed) =
        clock::timeout_at(deadline + Duration::from_secs(wait_seconds), join(exchange, connection)).await?;
    body
}
