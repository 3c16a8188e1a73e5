// SPDX-License-Identifier: Apache-2.0
#include "server/admin/operator_record.hpp"

#include <chrono>
#include <future>
#include <thread>

namespace lockstep {

namespace {

RecordReceipt append_and_wait(const NodeView& node, const OperatorRecord& record,
                              const std::function<bool()>& has_taken_effect) {
  std::future<bool> is_appended =
      node.log.replicator().append_record(record.kind, record.actor, record.payload, record.ordered_by);
  if (node.env.config.is_simulated) return RecordReceipt::pending;

  // The HTTP server closes the connection after 2 s.
  const auto deadline = std::chrono::steady_clock::now() + std::chrono::milliseconds(1500);
  if (is_appended.wait_until(deadline) != std::future_status::ready) return RecordReceipt::pending;
  if (!is_appended.get()) return RecordReceipt::not_leader;
  if (!has_taken_effect) return RecordReceipt::pending;

  while (!has_taken_effect()) {
    if (std::chrono::steady_clock::now() >= deadline) return RecordReceipt::pending;
    std::this_thread::sleep_for(std::chrono::milliseconds(2));
  }
  return RecordReceipt::done;
}

}  // namespace

RecordReceipt append_operator_record(const NodeView& node, const OperatorRecord& record,
                                     const std::function<bool()>& has_taken_effect) {
  return node.accepts_records() ? append_and_wait(node, record, has_taken_effect) : RecordReceipt::not_leader;
}

std::optional<std::uint64_t> commit_while_waiting(const NodeView& node, const OperatorRecord& record) {
  const consensus::Status before = node.log.replicator().status();
  if (!before.settled || !node.env.is_member()) return std::nullopt;

  // A leader keeps its entries within its term.
  std::optional<std::uint64_t> batch;
  const auto has_committed = [&] {
    if (!batch) batch = node.log.sealed_index();
    const consensus::Status now = node.log.replicator().status();
    return now.term == before.term && now.commit_index >= *batch;
  };
  return append_and_wait(node, record, has_committed) == RecordReceipt::done ? batch : std::nullopt;
}

}  // namespace lockstep
