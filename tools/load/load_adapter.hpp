// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The interface between the load generator and one non-blocking connection. The generator schedules and times
/// requests. The adapter implements the protocol. Only one thread uses an adapter during a run.

#include <cstdint>
#include <memory>
#include <optional>
#include <string_view>
#include <vector>

namespace lockstep {

struct LoadReply {
  enum class Status : std::uint8_t { ok, rejected, trapped };

  std::int64_t planned_ns = 0;  ///< The request's scheduled send time, as passed to send().
  Status status = Status::ok;
  std::string_view error = {};  ///< Error message, if any. Valid until the next call to the adapter.
};

class LoadAdapter {
 public:
  virtual ~LoadAdapter() = default;

  [[nodiscard]] virtual bool can_send() const = 0;
  /// Encodes request number `index` into the output buffer, which flush() writes. Requires can_send().
  virtual void send(std::uint64_t index, std::int64_t planned_ns) = 0;
  /// Writes any buffered output. Returns false if some remains.
  virtual bool flush() = 0;

  /// Reads available bytes. Call next_reply() to parse them.
  virtual void receive() = 0;
  [[nodiscard]] virtual std::optional<LoadReply> next_reply() = 0;

  [[nodiscard]] virtual std::uint32_t in_flight() const = 0;
  [[nodiscard]] virtual int descriptor() const = 0;
  /// Returns why the connection closed, or nullopt while it is open.
  [[nodiscard]] virtual std::optional<std::string_view> close_reason() const = 0;
};
using LoadAdapters = std::vector<std::unique_ptr<LoadAdapter>>;

}  // namespace lockstep
