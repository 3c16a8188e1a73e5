// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/executor_handle.hpp"

#include "runtime/executor/executor.hpp"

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
