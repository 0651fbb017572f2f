//! Actors that exist by the thousand, and handle few messages each. Waking a task for each message would cost more than
//! most handlers. So all instances of one type on a thread share one queue and one task, their *host*.
//!
//! Each instance remains a child of the tree, with its own restart policy, limits and recorder. The host also rings its
//! alarm. Its own task runs its futures and the tree's commands. Both come after the queue. A panic in a handler ends that
//! instance alone.

mod alarms;
mod context;
mod host;
mod inbox;
mod instance;

pub use context::HostedContext;
pub use inbox::{HeldMessage, HostedAddr};
pub(super) use instance::launch;

use actix::{Actor, Handler, Message};
use duramen_observe::Mail;
use std::collections::VecDeque;
use std::task::Context;

/// An actor that runs in its thread's host. It cannot refuse to stop, so its `stopping` hook is not called.
pub trait Hosted:
    Actor<Context = HostedContext<Self>> + Handler<<Self as Hosted>::Mail, Result = ()>
{
    /// All messages of the actor, as declared with `hosted_mail!`.
    type Mail: Mail + Message<Result = ()>;
    /// The state that the instances on one thread share.
    type Shared: HostState<Self>;

    /// Called at the time that was passed to [`HostedContext::set_alarm`].
    fn on_alarm(&mut self, _: &mut HostedContext<Self>) {}
}

/// The state that the instances of one host share. It can hold messages back, so that they are handled together.
pub trait HostState<A: Hosted>: Default + 'static {
    /// Called after each batch of messages, and whenever the waker of `cx` is woken. Messages that are added to
    /// `released` form the next batch. A panic here ends all instances of the host.
    fn poll(&mut self, cx: &mut Context<'_>, released: &mut VecDeque<HeldMessage<A>>);
}

/// Declares the enum of all messages of a [`Hosted`] actor, so that the host's queue needs no allocation for a message.
/// The actor must implement [`actix::Handler`] for each of them.
#[macro_export]
macro_rules! hosted_mail {
    ($actor:ty: $visibility:vis enum $mail:ident { $($variant:ident($message:ty)),+ $(,)? }) => {
        #[doc = concat!("The messages of `", stringify!($actor), "`.")]
        #[allow(private_interfaces, reason = "only the host unwraps a message")]
        $visibility enum $mail {
            $($variant($message)),+
        }

        $(impl From<$message> for $mail {
            fn from(message: $message) -> Self {
                Self::$variant(message)
            }
        })+

        impl ::actix::Message for $mail {
            type Result = ();
        }

        impl ::std::fmt::Debug for $mail {
            fn fmt(&self, f: &mut ::std::fmt::Formatter<'_>) -> ::std::fmt::Result {
                match self {
                    $(Self::$variant(message) => ::std::fmt::Debug::fmt(message, f)),+
                }
            }
        }

        impl ::duramen_observe::Mail for $mail {
            const NAME: &'static str = stringify!($mail);

            fn name(&self) -> &'static str {
                match self {
                    $(Self::$variant(message) => ::duramen_observe::Mail::name(message)),+
                }
            }

            fn load(&self) -> ::duramen_observe::MailLoad {
                match self {
                    $(Self::$variant(message) => ::duramen_observe::Mail::load(message)),+
                }
            }
        }

        impl ::actix::Handler<$mail> for $actor {
            type Result = ();

            fn handle(&mut self, mail: $mail, context: &mut Self::Context) {
                match mail {
                    $($mail::$variant(message) => {
                        <Self as ::actix::Handler<$message>>::handle(self, message, context)
                    })+
                }
            }
        }
    };
}
