// SPDX-License-Identifier: Apache-2.0
#include <nlohmann/json.hpp>
#include <utility>

#include "replay/divergence/bisect.hpp"

namespace lockstep {
namespace {

nlohmann::json value_difference_json(const ValueDifference& value) {
  constexpr std::array kinds{"field", "bytes", "effect", "outcome"};
  nlohmann::json stores = nlohmann::json::array();
  for (const SourceFrame& frame : value.stores)
    stores.push_back({{"function", frame.function}, {"file", frame.file}, {"line", frame.line}});
  return {{"kind", kinds.at(static_cast<std::size_t>(value.kind))},
          {"name", value.name},
          {"a", value.values[0]},
          {"b", value.values[1]},
          {"stores", std::move(stores)}};
}

nlohmann::json bisection_side_json(const Bisection::Side& side) {
  return {{"path", side.path}, {"node", side.node}, {"reproduced", side.is_reproduced}};
}

}  // namespace

void to_json(nlohmann::json& out, const Bisection& found) {
  constexpr std::array causes{"none", "journal", "handler", "memory", "unknown"};
  out = {{"schema", "lockstep.replay.bisect/1"},     {"cause", causes.at(static_cast<std::size_t>(found.cause))},
         {"a", bisection_side_json(found.sides[0])}, {"b", bisection_side_json(found.sides[1])},
         {"last_equal_batch", found.batches.after},  {"actors", found.actors},
         {"differences", nlohmann::json::array()},   {"hosts_differ_in", found.hosts_differ_in},
         {"undetermined", found.undetermined}};
  if (found.batches.last != 0) out["first_different_batch"] = found.batches.last;
  if (found.values_at_batch != 0) out["values_at_batch"] = found.values_at_batch;
  if (!found.actor.empty()) out["actor"] = found.actor;
  if (found.invocation)
    out["invocation"] = {{"id", found.invocation->id.text()},
                         {"seq", found.invocation->cause_seq},
                         {"type", found.message_type},
                         {"message", found.message}};
  for (const ValueDifference& value : found.differences) out["differences"].push_back(value_difference_json(value));
}

}  // namespace lockstep
