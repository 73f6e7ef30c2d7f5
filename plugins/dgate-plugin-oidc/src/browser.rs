//! Collects the request data that the login and logout flows need: the site's public URL and the
//! browser's cookies.

use crate::client::Client;
use crate::cookies::CookieJar;
use crate::pages::{self, Link};
use crate::site::Site;
use dgate_core::{Error, Exchange, Request};

pub(crate) struct BrowserRequest<'a> {
    ctx: &'a Exchange,
    /// The site with one client's cookie domain applied. See [`Client::site`].
    pub(crate) site: Site,
    pub(crate) jar: CookieJar,
    /// Whether errors should be rendered as HTML pages.
    expects_html: bool,
}

impl<'a> BrowserRequest<'a> {
    pub(crate) fn new(client: &Client, ctx: &'a Exchange, req: &Request) -> Result<Self, Error> {
        Ok(Self {
            ctx,
            site: client.site(Site::from_request(ctx, req)?),
            jar: CookieJar::from_headers(ctx, req.headers()),
            expects_html: pages::expects_html(req.headers()),
        })
    }

    /// Switches to another client's cookie domain.
    pub(crate) fn for_client(mut self, client: &Client) -> Self {
        self.site = client.site(self.site);
        self
    }

    /// Renders a login error as a page with a retry link, if the browser will display it.
    pub(crate) fn with_retry_page(&self, error: Error, url: String) -> Error {
        if !self.expects_html {
            return error;
        }
        pages::as_page(
            error,
            self.ctx,
            &Link {
                label: "Try again",
                url,
            },
        )
    }
}
