//! Accepts connections, applies the guard, and turns pages into responses.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use http::header::{CONTENT_TYPE, LOCATION, SET_COOKIE};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use hyper::body::{Body as _, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::task::spawn_local;

use super::guard::{self, Guard};
use super::layout;
use super::pages::{self, Reply};
use super::query::{Link, Query};
use super::visit::{Console, Visit};
use crate::failure::Exit;

/// Limit for a form. Encoding may triple a value, and a server accepts 1.5 MiB by default.
const FORM_BYTES_MAX: usize = 8 << 20;
const HTML: &str = "text/html; charset=utf-8";

pub(super) async fn serve(listener: TcpListener, guard: Rc<Guard>, console: Rc<Console>) {
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            // Most likely no file descriptor is free, until a connection closes.
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        };
        let (guard, console) = (guard.clone(), console.clone());
        spawn_local(async move {
            let service = service_fn(|request| async {
                let mut response = answer(request, &guard, console.clone()).await;
                for (name, value) in guard::HEADERS {
                    response.headers_mut().insert(name, HeaderValue::from_static(value));
                }
                Ok::<_, Infallible>(response)
            });
            // The browser shows a broken connection itself.
            let _ = http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
        });
    }
}

async fn answer(
    request: Request<Incoming>,
    guard: &Guard,
    console: Rc<Console>,
) -> Response<String> {
    let (head, body) = request.into_parts();
    if !guard::is_from_console(&head.method, &head.headers) {
        return refusal(
            StatusCode::FORBIDDEN,
            "The console answers only its own pages, at 127.0.0.1 or localhost.",
        );
    }
    if let Some((kind, content)) = static_file(head.uri.path()) {
        return response(StatusCode::OK, kind, content.to_owned());
    }
    let Some(path) = pages::PATHS.into_iter().find(|path| *path == head.uri.path()) else {
        return refusal(StatusCode::NOT_FOUND, "There is no such page.");
    };
    let query = Query::parse(head.uri.query().unwrap_or_default().as_bytes());
    if guard.is_token(query.bytes("token")) {
        let target = query.link(path).without("token");
        // After a click on another site, a browser would withhold the cookie from a redirect.
        let mut response = match head.headers.get("sec-fetch-site") {
            Some(site) if site == "cross-site" => {
                response(StatusCode::OK, HTML, layout::forward(&target).into_string())
            }
            _ => redirect(&target),
        };
        response.headers_mut().insert(SET_COOKIE, header_value(guard.cookie()));
        return response;
    }
    if !guard.has_cookie(&head.headers) {
        return refusal(
            StatusCode::FORBIDDEN,
            "Open the link that kvctl ui has printed. Each run has a new one.",
        );
    }
    match head.method {
        Method::GET | Method::HEAD => visit(&console, path, query, None).await,
        Method::POST if console.allows_writes => {
            let Some(form) = read_form(body).await else {
                return refusal(
                    StatusCode::PAYLOAD_TOO_LARGE,
                    "The form is above 8 MiB. Use kvctl put.",
                );
            };
            // In a task of its own, so that a closed tab does not interrupt an undo.
            let writing =
                spawn_local(async move { visit(&console, path, query, Some(form)).await });
            writing.await.expect("a panic aborts the process")
        }
        Method::POST => refusal(
            StatusCode::FORBIDDEN,
            "The console is read-only. Start it with --allow-writes.",
        ),
        _ => refusal(StatusCode::METHOD_NOT_ALLOWED, "The console has no such method."),
    }
}

async fn visit(
    console: &Console,
    path: &'static str,
    query: Query,
    form: Option<Query>,
) -> Response<String> {
    let mut visit = Visit::new(console, path, query);
    let (page, status) = match pages::route(&mut visit, form).await {
        Reply::Redirect(link) => {
            visit.finish();
            return redirect(&link);
        }
        Reply::Page(page) => (page, StatusCode::OK),
        Reply::Rejected(page) => (page, StatusCode::CONFLICT),
    };
    let status = match &page.content {
        Ok(_) => status,
        Err(failure) if failure.exit == Exit::BadArguments => StatusCode::BAD_REQUEST,
        Err(_) => StatusCode::BAD_GATEWAY,
    };
    if status == StatusCode::OK {
        visit.look_for_objects().await;
    }
    let html = layout::frame(&visit, *page).into_string();
    // After a failure, the next visit connects again, and may find a member that works.
    if status != StatusCode::BAD_GATEWAY {
        visit.finish();
    }
    response(status, HTML, html)
}

fn static_file(path: &str) -> Option<(&'static str, &'static str)> {
    match path {
        "/style.css" => Some(("text/css; charset=utf-8", include_str!("files/style.css"))),
        "/script.js" => Some(("text/javascript; charset=utf-8", include_str!("files/script.js"))),
        "/icon.svg" => Some(("image/svg+xml", include_str!("files/icon.svg"))),
        _ => None,
    }
}

/// `None` if it is too large, or incomplete.
async fn read_form(mut body: Incoming) -> Option<Query> {
    let mut bytes = Vec::new();
    while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
        bytes.extend_from_slice(&frame.ok()?.into_data().unwrap_or_default());
        if bytes.len() > FORM_BYTES_MAX {
            return None;
        }
    }
    Some(Query::parse(&bytes))
}

fn response(status: StatusCode, kind: &'static str, body: String) -> Response<String> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

fn refusal(status: StatusCode, why: &str) -> Response<String> {
    response(status, HTML, layout::refusal(why).into_string())
}

fn redirect(to: &Link) -> Response<String> {
    let mut response = response(StatusCode::SEE_OTHER, HTML, String::new());
    response.headers_mut().insert(LOCATION, header_value(to.to_string()));
    response
}

fn header_value(text: String) -> HeaderValue {
    HeaderValue::try_from(text).expect("links and cookies are ASCII")
}
