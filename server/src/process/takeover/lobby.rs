//! Serves a member's offer while it waits for the other members.

use std::io;
use std::sync::{Arc, Mutex};

use base::panics::lock;
use client::health::TakeoverWait;
use http::{StatusCode, Uri};

use super::etcd_member::EtcdMember;
use super::offer::{Offer, Stage, spans_of_query};
use crate::config::Config;
use crate::net::listeners::BoundListeners;
use crate::net::page::page;
use crate::net::tls::TlsContexts;
use crate::process::lobby;
use crate::raft::peer::pages::TAKEOVER_PATH;

const WAITING: &str = "waiting for the other members, to take over from etcd";

/// Serves until it is dropped.
pub struct Lobby {
    ports: lobby::Lobby,
    offer: Arc<Mutex<Offer>>,
}

impl Lobby {
    pub fn open(
        member: &EtcdMember,
        config: &Config,
        listeners: &BoundListeners,
        tls: &TlsContexts,
    ) -> io::Result<Self> {
        let offer = Arc::new(Mutex::new(member.offer.clone()));
        let served_offer = offer.clone();
        let digest = member.digest.clone();
        let offer_page = move |uri: &Uri| {
            (uri.path() == TAKEOVER_PATH).then(|| {
                let spans = spans_of_query(uri.query().unwrap_or_default());
                let mut offer = lock(&served_offer).clone();
                offer.data = Some(digest.fingerprint(&spans));
                let json =
                    serde_json::to_string(&offer).expect("an offer is plain text and numbers");
                page(StatusCode::OK, "application/json", json)
            })
        };

        let wait = TakeoverWait {
            is_damaged: false,
            damage: None,
            reason: "contacting the other members".to_owned(),
            advice: "ask again in a few seconds".to_owned(),
        };
        let ports = lobby::Lobby::open(
            WAITING,
            wait,
            Box::new(offer_page),
            Vec::new(),
            config,
            listeners,
            tls,
        )?;
        Ok(Self { ports, offer })
    }

    pub fn set_stage(&self, stage: Stage) {
        lock(&self.offer).stage = stage;
    }

    pub fn set_wait(&self, wait: TakeoverWait) {
        self.ports.set_wait(wait);
    }
}
