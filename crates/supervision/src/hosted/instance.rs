//! One instance of a hosted actor. Its host runs its handlers and its alarm, and its own task runs everything else.

use super::host::Host;
use super::inbox::{HostedAddr, InstanceKey};
use super::{Hosted, HostedContext};
use crate::control::InstanceControl;
use crate::instance::{ActorLivenessCounters, Launched, RunningActor};
use crate::slot::run_as;
use crate::{ActorEnv, Envelope, ExitReason, contain};
use actix::{ActorContext, ActorState};
use duramen_observe::{CurrentActorMessage, PathId};
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::time::Instant;

pub(super) struct HostedInstance<A: Hosted> {
    pub id: u64,
    path: PathId,
    progress: Arc<ActorLivenessCounters>,
    env: ActorEnv<A>,
    running: RefCell<(HostedContext<A>, A)>,
}

/// Builds an instance in the calling thread's host.
pub fn launch<A: Hosted>(
    env: ActorEnv<A>,
    control: InstanceControl,
    build: impl FnOnce(&mut HostedContext<A>, ActorEnv<A>) -> A,
) -> Launched<A> {
    let host = Host::<A>::of_current_thread();
    let id = control.account.instance_id();
    let slot = host.instances.borrow().vacant_key();
    let address = HostedAddr {
        inbox: host.inbox.clone(),
        key: InstanceKey { slot, id },
        account: Arc::clone(&control.account),
        mailbox: Arc::clone(&env.mailbox),
    };
    let progress = Arc::clone(&control.progress);
    let mut context = HostedContext::new(address.clone(), &host);
    let commands = control.attach::<A>(&mut context);
    context.spawn(commands);
    let actor = build(&mut context, env.clone());
    let running = RefCell::new((context, actor));
    let instance =
        Rc::new(HostedInstance { id, path: env.recorder().path(), progress, env, running });
    let taken = host.instances.borrow_mut().insert(Rc::clone(&instance));
    assert_eq!(taken, slot, "a factory starts no other instance");
    (address, Box::new(InstanceTask { host, slot, instance }))
}

impl<A: Hosted> HostedInstance<A> {
    pub fn handle(&self, envelope: Envelope<A::Mail>) {
        self.call(|actor, context| envelope.open(actor, context));
    }

    /// Rings the alarm that was set for `at`, unless it has been replaced.
    pub fn ring(&self, at: Instant) {
        let _scope = duramen_observe::enter(CurrentActorMessage::of_actor(self.path));
        self.call(|actor, context| {
            if context.alarm_at.take_if(|alarm_at| *alarm_at == at).is_some() {
                actor.on_alarm(context);
            }
        });
    }

    /// Runs the actor's code, unless the instance is about to exit.
    fn call(&self, run: impl FnOnce(&mut A, &mut HostedContext<A>)) {
        let _run = run_as(self.id);
        let _in = self.progress.enter_hosted_call();
        let handled = contain(|| {
            let (context, actor) = &mut *self.running.borrow_mut();
            if context.state() == ActorState::Running {
                run(actor, context);
                if context.state() != ActorState::Running {
                    self.close();
                }
            }
        });
        if let Err(reason) = handled {
            self.crash(reason);
        }
    }

    /// Has the instance's task report its exit. The actor's code never runs again, except for its destructor.
    pub fn crash(&self, reason: ExitReason) {
        self.env.state.set_reason(reason);
        self.close();
        self.running.borrow_mut().0.terminate();
    }

    /// Rejects further requests, and saves the statistics before the host drops the queued messages.
    fn close(&self) {
        self.env.state.account.close();
        self.env.state.save_final_stats(self.env.recorder());
    }
}

/// Keeps an instance in its host until it is dropped.
struct InstanceTask<A: Hosted> {
    host: Rc<Host<A>>,
    slot: usize,
    instance: Rc<HostedInstance<A>>,
}

impl<A: Hosted> RunningActor for InstanceTask<A> {
    /// As with a mailbox of its own, the actor handles its messages before a timer or a command to stop. On an
    /// overloaded thread, the host's task may have to wait much longer if another thread has woken it.
    fn before_poll(&self) {
        if self.instance.running.borrow().0.state() != ActorState::Started {
            self.host.catch_up();
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let (context, actor) = &mut *self.instance.running.borrow_mut();
        if context.state() == ActorState::Started {
            context.start();
            actor.started(context);
        }
        context.poll_futures(actor, cx);
        if context.state() == ActorState::Stopping {
            context.terminate();
            actor.stopped(context);
        }
        if context.state() == ActorState::Stopped { Poll::Ready(()) } else { Poll::Pending }
    }

    fn terminate(&mut self) {
        self.instance.running.borrow_mut().0.terminate();
    }
}

impl<A: Hosted> Drop for InstanceTask<A> {
    fn drop(&mut self) {
        self.host.instances.borrow_mut().remove(self.slot);
    }
}
