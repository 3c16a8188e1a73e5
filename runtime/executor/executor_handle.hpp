// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Gives access to an Executor without its definition, as a HostHandle does for an ActorHost.
///
/// Unless it has a comment, each function calls the one of the same name in Executor, and has its thread rules.

#include <cstdint>

#include "runtime/executor/sessions/reply_store.hpp"

namespace lockstep {

class DeliveryObserver;
class Executor;
class LargestHolders;
struct HistoryBreak;

/// The end of the last batch that an executor has run.
struct ExecutedPoint {
  std::uint64_t batch = 0;
  std::uint64_t seq = 0;
  std::int64_t time_ns = 0;
};

class ExecutorHandle {
 public:
  explicit ExecutorHandle(Executor& executor) : executor_(&executor) {}

  /// Returns the executor itself, for code that drives it or changes its state.
  [[nodiscard]] Executor& get() const { return *executor_; }

  void observe_deliveries(DeliveryObserver* observer) const;
  [[nodiscard]] ExecutedPoint executed() const;
  [[nodiscard]] const HistoryBreak& last_break() const;
  [[nodiscard]] std::uint64_t handlers_run() const;

  [[nodiscard]] const LargestHolders& reply_holders() const;
  /// Returns the memory of the stored replies in `pool`. Thread-safe.
  [[nodiscard]] std::uint64_t reply_bytes(ReplyStore::Pool pool) const;
  /// Returns the part of reply_bytes() that belongs to users. Thread-safe.
  [[nodiscard]] std::uint64_t user_reply_bytes(ReplyStore::Pool pool) const;

 private:
  Executor* executor_;
};

}  // namespace lockstep
