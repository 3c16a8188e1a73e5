// SPDX-License-Identifier: Apache-2.0
#include "replay/lint/lint.hpp"

#include <algorithm>
#include <deque>
#include <nlohmann/json.hpp>
#include <tuple>

#include "base/join.hpp"
#include "replay/entry_points.hpp"
#include "replay/lint/reference_graph.hpp"

namespace lockstep::lint {
namespace {

/// A path in the reference graph, from a handler to a function or variable.
struct Route {
  CallChain user_frames = {};
  bool ends_in_user_code = false;
  bool has_line = false;  ///< False if the last frame has no line number. The function's first line is then used.

  [[nodiscard]] SourceLine last_line() const {
    return user_frames.empty() ? SourceLine{} : SourceLine{user_frames.back().file, user_frames.back().line};
  }
};

Route extended(Route route, const CallChain& frames) {
  for (const SourceFrame& frame : frames) {
    route.ends_in_user_code = !frame.file.empty() && !frame.is_library();
    if (!route.ends_in_user_code) continue;
    route.has_line = frame.line != 0;
    route.user_frames.push_back(
        {qualified_name(frame.function), frame.file, frame.line != 0 ? frame.line : frame.definition.line});
  }
  return route;
}

/// Finds the call paths from a handler to each rule violation (hazard). Reports the violation at the last line of user
/// code on each path.
class FindingCollector {
 public:
  explicit FindingCollector(ReferenceGraph& graph) : graph_(graph) {}

  /// Searches breadth first, so that each finding is reported with its shortest call chain.
  void search(const EntryPoint& handler) {
    std::set<std::tuple<std::uintptr_t, SourceLine, bool>> visited;
    std::vector<std::pair<const Hazard*, Route>> reached;
    for (std::deque queue{std::pair(handler.address, Route{})}; !queue.empty(); queue.pop_front()) {
      const auto& [address, route] = queue.front();
      for (const Hazard& hazard : graph_.node(address).hazards)
        reached.emplace_back(&hazard, extended(route, hazard.position));
      for (const Reference& reference : graph_.node(address).references) {
        if (!graph_.node(reference.node).reaches_hazard) continue;
        Route next = follow(route, reference.instruction);
        if (visited.emplace(reference.node, next.last_line(), next.ends_in_user_code).second)
          queue.emplace_back(reference.node, std::move(next));
      }
    }
    std::erase_if(reached, [](const auto& each) {
      return each.first->rule->only_in_user_code && !each.second.ends_in_user_code;
    });
    std::set<std::string> located;
    for (const auto& [hazard, route] : reached) {
      if (route.has_line) located.insert(hazard->subject);
    }
    for (const auto& [hazard, route] : reached) {
      if (route.has_line || !located.contains(hazard->subject)) add(handler, *hazard, route);
    }
  }

  void move_to(Report& report) {
    for (auto& [key, finding] : findings_) {
      auto& unaccepted = finding.rule->is_gap ? report.not_followed : report.findings;
      (finding.reason.empty() ? unaccepted : report.accepted).push_back(std::move(finding));
    }
  }

 private:
  Route follow(Route route, std::uintptr_t instruction) {
    if (instruction == 0) return route;
    if (!steps_.contains(instruction)) steps_[instruction] = extended({}, graph_.position_of(instruction));
    const Route& step = steps_[instruction];
    route.user_frames.insert(route.user_frames.end(), step.user_frames.begin(), step.user_frames.end());
    if (!step.user_frames.empty()) route.has_line = step.has_line;
    route.ends_in_user_code = step.ends_in_user_code;
    return route;
  }

  void add(const EntryPoint& handler, const Hazard& hazard, const Route& route) {
    const SourceLine place = route.last_line();
    const SourceFile& source = graph_.source(place.file);
    if (hazard.rule == &rules::indirect_call && source.line(place.line).contains(".what()")) return;
    std::string reason = source.acceptance(place.line, hazard.rule->name);
    if (reason.empty())
      reason = graph_.source(hazard.definition.file).acceptance(hazard.definition.line, hazard.rule->name);
    Finding& finding = findings_[{place, hazard.rule->name, reason}];
    if (finding.rule == nullptr)
      finding = {.rule = hazard.rule,
                 .place = place,
                 .source = std::string(source.line(place.line)),
                 .chain = route.user_frames,
                 .reason = reason};
    finding.subjects.insert(hazard.subject);
    if (std::ranges::count(finding.handlers, handler.name) == 0) finding.handlers.push_back(handler.name);
  }

  ReferenceGraph& graph_;
  // Caches each instruction's source locations in application code. An instruction has several if it was inlined.
  std::map<std::uintptr_t, Route> steps_;
  std::map<std::tuple<SourceLine, std::string_view, std::string>, Finding> findings_;
};

nlohmann::json findings_json(const std::vector<Finding>& findings) {
  auto list = nlohmann::json::array();
  for (const Finding& finding : findings) {
    auto chain = nlohmann::json::array();
    for (const SourceFrame& frame : finding.chain)
      chain.push_back({{"function", frame.function}, {"file", frame.file}, {"line", frame.line}});
    list.push_back({{"rule", finding.rule->name},
                    {"subject", finding.subject()},
                    {"file", finding.place.file},
                    {"line", finding.place.line},
                    {"advice", finding.rule->advice},
                    {"handlers", finding.handlers},
                    {"chain", chain}});
    if (!finding.reason.empty()) list.back()["reason"] = finding.reason;
  }
  return list;
}

}  // namespace

std::string Finding::subject() const {
  return join(subjects, ", ");
}

bool Report::is_complete() const {
  return std::ranges::all_of(not_followed, [](const Finding& gap) { return gap.rule == &rules::indirect_call; });
}

nlohmann::json Report::json() const {
  return {{"schema", "lockstep.lint/1"},         {"handlers", handlers},
          {"complete", is_complete()},           {"findings", findings_json(findings)},
          {"accepted", findings_json(accepted)}, {"not_followed", findings_json(not_followed)}};
}

Result<Report> check(const Application& application) {
  Symbolizer symbolizer;
  LOCKSTEP_TRY(require_debug_info(application, symbolizer));
  const Executable program = LOCKSTEP_TRY(read_executable());
  const Instructions code = LOCKSTEP_TRY(disassemble(program));
  const std::vector<EntryPoint> handlers = entry_points(application);
  std::vector<std::uintptr_t> addresses(handlers.size());
  std::ranges::transform(handlers, addresses.begin(), &EntryPoint::address);
  ReferenceGraph graph(program, code, symbolizer, addresses);
  FindingCollector collector(graph);
  for (const EntryPoint& handler : handlers) collector.search(handler);
  Report report{.handlers = handlers.size()};
  collector.move_to(report);
  return report;
}

}  // namespace lockstep::lint
