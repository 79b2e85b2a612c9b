//! The end of a login.

use super::prelude::*;
use synod_api::monitoring::LoggedOut;
use synod_auth::Login;

routes!(
    /// Log out
    ///
    /// Ends the token of this request on all members, with the streams that were opened with it. The user's
    /// other tokens stay valid.
    #[route("POST /v1/logout", Access::User, without_space)]
    fn log_out(cx: &mut Context<'_, '_>) -> Handled<LoggedOut> {
        let token = match cx.login() {
            Login::Token(Some(token)) if token.stamp.is_some() => token.clone(),
            _ => return done(LoggedOut { had_token: false }),
        };
        let now = cx.now;
        let turn = cx.kernel.logins.schedule_change(now, &token.user);
        let mut entry = None;
        Ok(Wait::new(move |cx| {
            ready!(cx.until(turn));
            let outcome = cx.request(&mut entry, || requests::store(synod_etcd::logout_entry(&token)));
            outcome.map_ok(|_| LoggedOut { had_token: true }).map_err(Halt::from)
        }))
    }
);
