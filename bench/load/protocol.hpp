// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Connects the load generator (tools/load) to servers other than lockstep, so that one client loop measures them all.

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <string_view>
#include <vector>

#include "tools/load/load.hpp"

namespace lockstep::bench {

/// Encodes requests and decodes replies for one connection, without I/O: outgoing bytes are appended to `out`. A `slot`
/// is a small number that identifies an in-flight request. An error reply invalidates the run and exits the program.
class Protocol {
 public:
  using Slots = std::vector<std::uint32_t>;

  Protocol() = default;
  Protocol(const Protocol&) = delete;
  Protocol& operator=(const Protocol&) = delete;
  virtual ~Protocol() = default;

  virtual void start_handshake(std::string& /*out*/) {}
  /// Returns true once requests may be sent.
  [[nodiscard]] virtual bool is_ready() const { return true; }

  virtual void encode(std::uint32_t slot, std::uint64_t index, std::string& out) = 0;
  /// Parses replies from the start of `input` and adds the slots of the answered requests to `completed`. Returns the
  /// bytes consumed, or 0 if more input is needed.
  virtual std::size_t decode(std::string_view input, Slots& completed, std::string& out) = 0;
};
using ProtocolFactory = std::function<std::unique_ptr<Protocol>(std::uint32_t connection)>;

/// Opens the connections for run_load_on() and completes their handshakes. Exits on failure.
[[nodiscard]] LoadAdapters open_connections(const LoadOptions& options, const ProtocolFactory& protocol);

/// Returns the result if every request succeeded. Exits otherwise.
[[nodiscard]] LoadResult require_success(Result<LoadResult> run);

}  // namespace lockstep::bench
