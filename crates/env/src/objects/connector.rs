//! The HTTP clients of S3, GCS and Azure. `object_store` offers no way to choose how certificates are verified, so this builds its
//! clients, with the same options.

use std::net::SocketAddr;
use std::str::FromStr;
use std::time::Duration;

use object_store::client::{HttpClient, HttpConnector, ReqwestConnector};
use object_store::{ClientConfigKey as Key, ClientOptions};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::{Client, NoProxy, Proxy};

use crate::tls::{CertificateDer, ClientTls, TlsOptions, certificates_of_pem};

const USER_AGENT: &str = concat!("norn/", env!("CARGO_PKG_VERSION"));

type Failure = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug)]
pub(super) struct Connector {
    /// The certificates that are trusted besides the system's.
    pub authorities: Vec<CertificateDer<'static>>,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let invalid = |source| object_store::Error::Generic { store: "HTTP client", source };
        if Options(options).flag(Key::AllowInvalidCertificates).map_err(invalid)? {
            // This client takes the default provider. A program that embeds the broker may have installed its own.
            let _ = crate::crypto::provider().install_default();
            return ReqwestConnector::default().connect(options);
        }
        self.client(&Options(options)).map(HttpClient::new).map_err(invalid)
    }
}

impl Connector {
    fn client(&self, options: &Options<'_>) -> Result<Client, Failure> {
        let user_agent = options.text(Key::UserAgent).unwrap_or_else(|| USER_AGENT.to_owned());
        // Decompression would hide the length of an object.
        let mut builder =
            Client::builder().user_agent(user_agent).no_gzip().no_brotli().no_zstd().no_deflate();
        builder = builder.https_only(!options.flag(Key::AllowHttp)?);
        if let Some(url) = options.text(Key::ProxyUrl) {
            let excluded = options.text(Key::ProxyExcludes).and_then(|hosts| NoProxy::from_string(&hosts));
            builder = builder.proxy(Proxy::all(url)?.no_proxy(excluded));
        }
        if options.flag(Key::RandomizeAddresses)? {
            builder = builder.dns_resolver(ShufflingResolver);
        }

        if let Some(timeout) = options.duration(Key::Timeout)? {
            builder = builder.timeout(timeout);
        }
        if let Some(timeout) = options.duration(Key::ConnectTimeout)? {
            builder = builder.connect_timeout(timeout);
        }
        if let Some(timeout) = options.duration(Key::ReadTimeout)? {
            builder = builder.read_timeout(timeout);
        }
        if let Some(timeout) = options.duration(Key::PoolIdleTimeout)? {
            builder = builder.pool_idle_timeout(timeout);
        }
        if let Some(count) = options.number(Key::PoolMaxIdlePerHost)? {
            builder = builder.pool_max_idle_per_host(count);
        }

        builder = builder.http2_keep_alive_interval(options.duration(Key::Http2KeepAliveInterval)?);
        builder = builder.http2_keep_alive_while_idle(options.flag(Key::Http2KeepAliveWhileIdle)?);
        builder = builder.http2_max_frame_size(options.number::<u32>(Key::Http2MaxFrameSize)?);
        if let Some(timeout) = options.duration(Key::Http2KeepAliveTimeout)? {
            builder = builder.http2_keep_alive_timeout(timeout);
        }

        let mut protocols = ["h2", "http/1.1"].as_slice();
        if options.flag(Key::Http2Only)? {
            builder = builder.http2_prior_knowledge();
            protocols = &["h2"];
        } else if options.flag(Key::Http1Only)? {
            builder = builder.http1_only();
            protocols = &["http/1.1"];
        }
        let tls = TlsOptions { roots: self.roots(options)?, ..TlsOptions::default() };
        Ok(builder.tls_backend_preconfigured(ClientTls::for_https(&tls, protocols)?).build()?)
    }

    fn roots(&self, options: &Options<'_>) -> Result<Vec<CertificateDer<'static>>, Failure> {
        let mut roots = self.authorities.clone();
        if !options.flag(Key::NoSystemCertificates)? {
            roots.extend(rustls_native_certs::load_native_certs().certs);
        }
        if let (Some(_), Some(pem)) = (options.text(Key::ProxyUrl), options.text(Key::ProxyCaCertificate)) {
            roots.extend(certificates_of_pem(pem.as_bytes())?);
        }
        Ok(roots)
    }
}

/// `object_store` reveals its options only as text.
struct Options<'a>(&'a ClientOptions);

impl Options<'_> {
    fn text(&self, key: Key) -> Option<String> {
        self.0.get_config_value(&key)
    }

    fn parsed<T>(
        &self,
        key: Key,
        expected: &str,
        parse: fn(&str) -> Option<T>,
    ) -> Result<Option<T>, Failure> {
        let invalid = || format!("rsm.config.{} must be {expected}", key.as_ref().replace('_', ".")).into();
        self.text(key).map(|text| parse(&text).ok_or_else(invalid)).transpose()
    }

    fn flag(&self, key: Key) -> Result<bool, Failure> {
        let parse = |text: &str| match text.to_ascii_lowercase().as_str() {
            "1" | "true" | "on" | "yes" | "y" => Some(true),
            "0" | "false" | "off" | "no" | "n" => Some(false),
            _ => None,
        };
        Ok(self.parsed(key, "true or false", parse)?.unwrap_or(false))
    }

    fn duration(&self, key: Key) -> Result<Option<Duration>, Failure> {
        self.parsed(key, "a duration such as 5s", |text| humantime::parse_duration(text).ok())
    }

    fn number<T: FromStr>(&self, key: Key) -> Result<Option<T>, Failure> {
        self.parsed(key, "a number", |text| text.parse().ok())
    }
}

/// Spreads connections over all addresses of a store.
struct ShufflingResolver;

impl Resolve for ShufflingResolver {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move {
            let mut addresses: Vec<SocketAddr> = tokio::net::lookup_host((name.as_str(), 0)).await?.collect();
            addresses.sort_by_cached_key(|_| crate::rand::u64());
            Ok(Box::new(addresses.into_iter()) as Addrs)
        })
    }
}
