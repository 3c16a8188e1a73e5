// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Converts causal trees to the Chrome Trace Event Format, which https://ui.perfetto.dev opens. Each actor is a thread,
/// each invocation is a slice, and each message or timer is a flow. Times are Unix times. Not thread-safe.

#include <functional>
#include <map>

#include "replay/trace/causal_tree.hpp"

namespace lockstep {

class PerfettoEvents {
 public:
  /// `receive` gets the elements of the file's `traceEvents` array.
  explicit PerfettoEvents(std::function<void(const nlohmann::json&)> receive) : receive_(std::move(receive)) {}

  void add(const CausalTree& tree);

 private:
  void emit(const TracedInvocation& invocation, nlohmann::json event);

  std::function<void(const nlohmann::json&)> receive_;
  std::map<Address, std::size_t> threads_;
};

}  // namespace lockstep
