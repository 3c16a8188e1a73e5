// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/executor_handle.hpp"

#include "runtime/executor/executor.hpp"
#include "runtime/executor/maintenance/compactor.hpp"

namespace lockstep {

void ExecutorHandle::observe_deliveries(DeliveryObserver* observer) const {
  executor_->observe_deliveries(observer);
}
ExecutedPoint ExecutorHandle::executed() const {
  return executor_->executed();
}
const HistoryBreak& ExecutorHandle::last_break() const {
  return executor_->last_break();
}
std::uint64_t ExecutorHandle::handlers_run() const {
  return executor_->handlers_run();
}

void ExecutorHandle::start_memory_checks(bool is_member) const {
  executor_->scrubber().start(/*exposes_corruption=*/is_member);
  if (!is_member) executor_->host().actors().compactor().abort_at_corruption();
}

const LargestHolders& ExecutorHandle::reply_holders() const {
  return executor_->reply_holders();
}

std::uint64_t ExecutorHandle::reply_bytes(ReplyStore::Pool pool) const {
  return executor_->sessions().published_bytes(pool);
}

std::uint64_t ExecutorHandle::user_reply_bytes(ReplyStore::Pool pool) const {
  return executor_->sessions().published_user_bytes(pool);
}

}  // namespace lockstep
