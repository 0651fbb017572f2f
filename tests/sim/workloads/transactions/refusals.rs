//! The scripts in which a processor sends a request that the nodes must refuse.

use super::history::OUTPUTS;
use super::processor::Processor;
use super::scripts::Ended;
use super::worker::Worker;
use crate::cluster::{ANSWER_MAX, connect};
use crate::kafka::Answered;
use crate::rights::client_options;
use crate::story;
use duramen_client::wire::pb::duramen::v1 as pb;
use kafka_protocol::error::ResponseError as Code;
use tokio::time::timeout;

impl Worker {
    pub async fn operator_abort(&mut self, mut processor: Processor) -> Ended {
        let open = processor.prepare(OUTPUTS, self.script).await?;
        self.retire_id(&processor);
        let request =
            pb::AbortTransactionRequest { id: processor.id.clone(), ..Default::default() };
        let abort = async {
            let client = connect(self.cluster.any_node(), client_options()).await.ok()?;
            client.transactions().abort_transaction(request).await.ok()
        };
        if let Ok(Some(_)) = timeout(ANSWER_MAX, abort).await {
            self.note_fenced(&open);
            self.expect_refusal(processor.end(&open, true).await);
        }
        Ok(None)
    }

    pub async fn write_outside(&mut self, mut processor: Processor) -> Ended {
        // The new epoch keeps late requests from adding partitions to this transaction.
        processor.init().await?;
        let open = processor.begin(2, self.script).await?;
        let outputs: Vec<_> = open.outputs().collect();
        processor.write(outputs[0]).await?;
        self.expect_refusal(processor.produce(outputs[0], false).await);
        if !processor.is_new {
            // The older protocol requires the partition to be added first.
            self.expect_refusal(processor.produce(outputs[1], true).await);
        }
        // The successor aborts the transaction, and fences late copies of the refused requests.
        Ok(None)
    }

    pub async fn opposite_end(&mut self, mut processor: Processor) -> Ended {
        let open = processor.prepare(OUTPUTS, self.script).await?;
        let is_commit = self.chance.coin();
        let Processor { producer_id, epoch, .. } = processor;
        processor.end(&open, is_commit).await?;
        self.retire_id(&processor);
        processor.producer_id = producer_id;
        processor.epoch = epoch;
        self.cluster.pause(&mut self.chance).await;
        self.expect_refusal(processor.send_end(!is_commit).await.map(drop));
        Ok(None)
    }

    fn expect_refusal(&self, result: Answered) {
        match result {
            Ok(()) => story::broken(
                "an invalid request is refused",
                format!("worker {}: {}", self.number, self.script),
            ),
            Err(Code::InvalidTxnState) => {}
            Err(code) => self.note_error(code),
        }
        self.note_effect();
    }
}
