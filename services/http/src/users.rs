//! Checks bearer tokens, and keeps one client for each token in use.

use std::collections::HashMap;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use axum::http::HeaderMap;
use axum::http::header::AUTHORIZATION;
use drachma_client::books::Books;
use drachma_client::{Client, Grant, Options, StreamOrigin};
use drachma_tls::{Token, TokenHash, TokenRefusal};
use sha2::{Digest, Sha256};
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep, timeout_at};

use crate::budget::{BUDGET, Budget, Share};
use crate::problem::{Problem, kinds};
use crate::tail::Tail;
use crate::{Access, TokenLookup};

/// How often a token in use is checked for revocation.
const CHECK_EVERY: Duration = Duration::from_secs(2);
/// A client is closed after this many checks without a request: ten minutes.
const IDLE_CHECKS: u32 = 300;
const CODE_LIFETIME: Duration = Duration::from_secs(300);

/// The state that all requests with one token share.
pub(crate) struct TokenClient {
    options: Options,
    books: OnceCell<Books>,
    origin: OnceCell<StreamOrigin>,
    pub(crate) share: Arc<Share>,
    pub(crate) tail: Arc<Tail>,
    idle_checks: AtomicU32,
}

impl TokenClient {
    fn new(options: Options, share: Arc<Share>) -> Arc<TokenClient> {
        Arc::new(TokenClient {
            options,
            books: OnceCell::new(),
            origin: OnceCell::new(),
            share,
            tail: Tail::new(),
            idle_checks: AtomicU32::new(0),
        })
    }

    /// The time that distant nodes add to a request; zero before the first one.
    pub(crate) fn network_allowance(&self) -> Duration {
        self.books.get().map_or(Duration::ZERO, |books| books.client().network_allowance())
    }

    /// Connects at the first call. That needs one node and no quorum, so the console works during an outage.
    pub(crate) async fn books(&self, until: Instant) -> Result<&Books, Problem> {
        if let Some(books) = self.books.get() {
            return Ok(books);
        }
        let connect = || async { Client::connect(self.options.clone()).await.map(Books::new) };
        match timeout_at(until, Box::pin(self.books.get_or_try_init(connect))).await {
            Ok(Ok(books)) => Ok(books),
            Ok(Err(error)) => Err(kinds::UNAVAILABLE.because(format!("cannot connect to the cluster: {error}"))),
            Err(_) => Err(kinds::UNAVAILABLE.because("no node responded")),
        }
    }

    /// The origin of the change stream, which never changes.
    pub(crate) async fn origin(&self, until: Instant) -> Result<&StreamOrigin, Problem> {
        if let Some(origin) = self.origin.get() {
            return Ok(origin);
        }
        let client = self.books(until).await?.client();
        let origin = Box::pin(client.origin(Some(until.saturating_duration_since(Instant::now())))).await?;
        Ok(self.origin.get_or_init(async || origin).await)
    }
}

/// The tokens in use. Each has its hash here, so that only its first request computes that.
type ClientsByToken = HashMap<Token, (TokenHash, Arc<TokenClient>)>;
type Clients = Mutex<ClientsByToken>;

fn lock(clients: &Clients) -> MutexGuard<'_, ClientsByToken> {
    clients.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) enum Users {
    Tokens { rights: TokenLookup, options: Options, clients: Arc<Clients>, budget: Arc<Budget> },
    Console { code: [u8; 32], expires: Instant, token: OnceLock<Token>, client: Arc<TokenClient> },
}

impl Users {
    pub(crate) fn new(options: Options, access: Access, memory: usize) -> Users {
        match access {
            Access::Tokens(rights) => {
                Users::Tokens { rights, options, clients: Arc::default(), budget: Budget::new(memory) }
            }
            Access::Console { code } => {
                let client = TokenClient::new(options, Budget::new(BUDGET).share_of(None));
                let expires = Instant::now() + CODE_LIFETIME;
                Users::Console { code: Sha256::digest(code).into(), expires, token: OnceLock::new(), client }
            }
        }
    }

    pub(crate) fn is_read_only(&self) -> bool {
        matches!(self, Users::Console { .. })
    }

    /// The client of a request's token, and its rights if the server knows them.
    pub(crate) fn authenticate(&self, headers: &HeaderMap) -> Result<(Arc<TokenClient>, Option<Grant>), Problem> {
        let token =
            bearer(headers).ok_or_else(|| kinds::UNAUTHENTICATED.because("the request has no valid bearer token"))?;
        let unknown = || kinds::UNAUTHENTICATED.because("this cluster does not know the token, or it was revoked");
        match self {
            Users::Tokens { rights, options, clients, budget } => {
                let (hash, client) = lock(clients).get(&token).cloned().unzip();
                let hash = hash.unwrap_or_else(|| token.digest());
                let grant = rights(hash).map_err(|refusal| match refusal {
                    TokenRefusal::Unknown => unknown(),
                    TokenRefusal::Expired(at) => kinds::UNAUTHENTICATED.because(format!("the token expired at {at}")),
                    TokenRefusal::NotReady => kinds::UNAVAILABLE.because("this node waits for the access list"),
                })?;
                let start = |token: &Token| {
                    tokio::spawn(expire(Arc::downgrade(clients), token.clone(), Arc::clone(rights)));
                    let options = Options { token: Some(token.clone()), ..options.clone() };
                    (hash, TokenClient::new(options, budget.share_of(grant.user())))
                };
                // Another request with this token may have added its client meanwhile.
                let client = client.unwrap_or_else(|| {
                    let mut known = lock(clients);
                    let (_, client) = known.entry(token).or_insert_with_key(start);
                    Arc::clone(client)
                });
                client.idle_checks.store(0, Relaxed);
                Ok((client, Some(grant)))
            }
            Users::Console { token: own, client, .. } => match own.get() {
                Some(own) if *own == token => Ok((Arc::clone(client), None)),
                _ => Err(unknown()),
            },
        }
    }

    /// Exchanges the console's code for its token. The code stays in the browser's history, so it works only once.
    pub(crate) fn exchange(&self, given: &str) -> Result<&Token, Problem> {
        let Users::Console { code, expires, token, .. } = self else {
            return Err(kinds::NOT_FOUND.because("only `drachma console` has sessions"));
        };
        let new = Token::generate().ok_or_else(|| kinds::UNAVAILABLE.because("the system has no random numbers"))?;
        // Digests are compared, so the time taken reveals nothing about the code.
        let is_first = Sha256::digest(given)[..] == code[..] && Instant::now() < *expires && token.set(new).is_ok();
        let wrong =
            || kinds::UNAUTHENTICATED.because("the code is wrong, used up or expired: run `drachma console` again");
        if is_first { token.get().ok_or_else(wrong) } else { Err(wrong()) }
    }
}

fn bearer(headers: &HeaderMap) -> Option<Token> {
    let mut values = headers.get_all(AUTHORIZATION).into_iter();
    let (scheme, token) = values.next()?.to_str().ok()?.split_once(' ')?;
    (scheme.eq_ignore_ascii_case("bearer") && values.next().is_none()).then(|| token.trim_start().parse().ok())?
}

/// Closes a token's connections when it is revoked, expired or idle.
async fn expire(clients: Weak<Clients>, token: Token, rights: TokenLookup) {
    loop {
        sleep(CHECK_EVERY).await;
        let Some(clients) = clients.upgrade() else { return };
        let is_valid = rights(token.digest()).is_ok();
        let mut known = lock(&clients);
        if !is_valid
            || known.get(&token).is_none_or(|(_, client)| client.idle_checks.fetch_add(1, Relaxed) >= IDLE_CHECKS)
        {
            known.remove(&token);
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;

    use axum::http::HeaderValue;

    use super::*;

    #[tokio::test]
    async fn a_revoked_token_is_refused_at_once_although_it_has_a_client() {
        let token = Token::generate().unwrap();
        let is_listed = Arc::new(AtomicBool::new(true));
        let listed = token.digest();
        let is_still = Arc::clone(&is_listed);
        let rights = move |hash: TokenHash| {
            (hash == listed && is_still.load(Relaxed)).then_some(Grant::UNRESTRICTED).ok_or(TokenRefusal::Unknown)
        };
        let users = Users::new(Options::from(Vec::<String>::new()), Access::Tokens(Arc::new(rights)), 0);
        let client = |token: &Token| {
            let header = HeaderValue::try_from(format!("Bearer {}", token.as_str())).unwrap();
            users
                .authenticate(&[(AUTHORIZATION, header)].into_iter().collect::<HeaderMap>())
                .ok()
                .map(|(client, _)| client)
        };
        assert!(Arc::ptr_eq(&client(&token).unwrap(), &client(&token).unwrap()));
        assert!(client(&Token::generate().unwrap()).is_none());
        is_listed.store(false, Relaxed);
        assert!(client(&token).is_none());
    }

    #[test]
    fn the_consoles_code_works_once_and_expires() {
        let console =
            || Users::new(Options::from(Vec::<String>::new()), Access::Console { code: "code".to_owned() }, 0);
        let users = console();
        assert_eq!(["wrong", "code", "code"].map(|code| users.exchange(code).is_ok()), [false, true, false]);
        let mut users = console();
        if let Users::Console { expires, .. } = &mut users {
            *expires -= CODE_LIFETIME;
        }
        assert!(users.exchange("code").is_err());
    }
}
