// SPDX-License-Identifier: Apache-2.0
#include "server/admin/operator_record.hpp"

#include <chrono>
#include <future>
#include <thread>
#include <utility>
#include <vector>

#include "runtime/core/frames.hpp"

namespace lockstep {

RecordReceipt append_operator_record(const NodeView& node, const OperatorRecord& record,
                                     const std::function<bool()>& has_taken_effect) {
  if (!node.accepts_records()) return RecordReceipt::not_leader;

  RecordHeader header{.kind = record.kind};
  std::vector<std::byte> body = record_body(header, {}, record.actor, record.payload);
  std::future<bool> is_appended = node.log.replicator().append_record(header, std::move(body));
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

}  // namespace lockstep
