// SPDX-License-Identifier: Apache-2.0
#include "replay/checks/lint/lint.hpp"

#include <dlfcn.h>

#include <algorithm>
#include <array>
#include <cstdint>
#include <deque>
#include <fstream>
#include <map>
#include <nlohmann/json.hpp>
#include <optional>
#include <ranges>
#include <span>
#include <sstream>
#include <tuple>
#include <unordered_map>
#include <utility>

#include "base/aligned_buffer.hpp"
#include "base/text.hpp"
#include "replay/checks/lint/executable.hpp"
#include "replay/checks/lint/source_file.hpp"
#include "replay/debugger/entry_points.hpp"

namespace lockstep::lint {
namespace {

/// Nested calls, outermost first.
using CallChain = std::vector<SourceFrame>;

/// A place in the program that breaks a determinism rule.
struct Hazard {
  const Rule* rule;
  std::string subject;
  /// The source position of the offending code within the function. Empty if the function or variable as a whole is
  /// forbidden.
  CallChain position = {};
  SourceLine definition = {};  ///< Set for a variable.
  std::string object = {};     ///< The shared library that defines an import.
};

struct Reference {
  std::uintptr_t instruction;  ///< Address of the referring instruction, or 0 for a pointer stored in data.
  std::uintptr_t node;
};

/// A function, a variable or an import.
struct GraphNode {
  std::vector<Reference> references;
  std::vector<Hazard> hazards;
  std::vector<std::uintptr_t> referrers;
  bool reaches_hazard = false;
};

/// The functions and data of this executable that a set of entry points can reach. Any reference counts as a call, so
/// the graph includes callbacks, vtables and tables of function pointers. Not thread-safe.
class ReferenceGraph {
 public:
  /// Finds all functions and data that `entry_points` can reach. The first three arguments must outlive the graph.
  ReferenceGraph(const Executable& program, const Instructions& code, Symbolizer& symbolizer,
                 std::span<const std::uintptr_t> entry_points);

  [[nodiscard]] const GraphNode& node(std::uintptr_t address) const { return nodes_.at(address); }
  /// Returns true if the graph needed the instructions of a function that has no debug information.
  [[nodiscard]] bool reads_code_without_debug_info() const { return reads_code_without_debug_info_; }
  /// Returns the function that contains an instruction, followed by the functions that are inlined there.
  [[nodiscard]] CallChain position_of(std::uintptr_t instruction);
  /// Returns the cached source file, which is empty if `path` is unreadable.
  [[nodiscard]] const SourceFile& source(const std::string& path);

 private:
  struct FunctionTraits {
    const Rule* rule = nullptr;
    bool is_library = false;
  };

  [[nodiscard]] std::uintptr_t node_address(std::uintptr_t target) const;
  void add_reference(std::uintptr_t from, std::uintptr_t instruction, std::uintptr_t target);
  void scan(std::uintptr_t address);
  void scan_import(std::uintptr_t address, const std::string& symbol);
  void scan_function(const Extent& function, const std::string& name);
  void scan_inlined(std::uintptr_t address, std::uintptr_t instruction);
  void scan_instruction(std::uintptr_t address, const Instructions::value_type& entry);
  void scan_variable(const Extent& symbol, const std::string& name);
  void scan_initialiser(std::uintptr_t address, const StaticVariable& variable);
  void scan_pointers(std::uintptr_t begin, std::uintptr_t end);
  void scan_sources();
  void mark_reaching(GraphNode& marked);

  const Executable& program_;
  const Instructions& code_;
  Symbolizer& symbolizer_;
  // Known start and end addresses. Data without a symbol is assumed to end at the next one.
  std::set<std::uintptr_t> boundaries_;
  std::map<std::uintptr_t, GraphNode> nodes_;
  std::vector<std::uintptr_t> unscanned_;
  std::unordered_map<std::string, FunctionTraits> traits_;
  // The user's functions, keyed by source line. A function can be inlined in several places, so the inner map has one
  // entry for each compiled function that contains its code, keyed by address.
  std::map<SourceLine, std::map<std::uintptr_t, CallChain>> user_functions_;
  std::map<std::string, SourceFile> sources_;
  bool reads_code_without_debug_info_ = false;
};

constexpr std::string_view initialiser_name = "static-initialisation";

auto instructions_of(const Instructions& code, const Extent& function) {
  return std::ranges::subrange(code.lower_bound(function.begin), code.lower_bound(function.begin + function.bytes));
}

/// Returns true for a function in which the compiler initialises namespace-scope variables.
bool is_initialiser(std::string_view name) {
  return name.contains("__static_initialization_and_destruction") || name.starts_with("__cxx_global_var_init");
}

/// Returns true for a function of lockstep that is not a template, and so cannot refer to user code.
bool is_sdk_function(std::string_view name) {
  return name.starts_with("lockstep::") && !name.substr(0, name.find('(')).contains('<') &&
         qualified_name(name).starts_with("lockstep::") && !name.contains("{lambda");
}

__attribute__((no_sanitize("address", "thread"))) std::uintptr_t word_at(std::uintptr_t address) {
  return *reinterpret_cast<const std::uintptr_t*>(address);
}

ReferenceGraph::ReferenceGraph(const Executable& program, const Instructions& code, Symbolizer& symbolizer,
                               std::span<const std::uintptr_t> entry_points)
    : program_(program), code_(code), symbolizer_(symbolizer) {
  for (const auto& [address, instruction] : code) boundaries_.insert(instruction.target);
  for (const auto& [address, symbol] : program.symbols) boundaries_.insert(address);
  for (const auto& [address, section] : program.sections) boundaries_.insert(address + section.bytes);
  for (const std::uintptr_t entry : entry_points) {
    if (nodes_.try_emplace(entry).second) unscanned_.push_back(entry);
  }
  while (!unscanned_.empty()) {
    for (const std::uintptr_t address : std::exchange(unscanned_, {})) scan(address);
  }
  scan_sources();
  for (auto& [address, scanned] : nodes_) {
    if (!scanned.hazards.empty()) mark_reaching(scanned);
  }
}

CallChain ReferenceGraph::position_of(std::uintptr_t instruction) {
  if (instruction == 0) return {};
  CallChain frames = symbolizer_.frames(instruction);
  std::ranges::reverse(frames);
  if (frames.front().function.starts_with("_GLOBAL__sub_I")) frames.erase(frames.begin());
  for (SourceFrame& frame : frames) {
    if (is_initialiser(frame.function)) frame.function = initialiser_name;
    if (frame.line == 0) frame.file = frame.definition.file;
  }
  return frames;
}

const SourceFile& ReferenceGraph::source(const std::string& path) {
  std::ostringstream text;
  if (!sources_.contains(path)) text << std::ifstream(path).rdbuf();
  return sources_.try_emplace(path, text.str()).first->second;
}

/// Returns the address of the graph node (a function or data) that contains `target`, or 0 if `target` is outside the
/// executable.
std::uintptr_t ReferenceGraph::node_address(std::uintptr_t target) const {
  const Extent* const section = extent_at(program_.sections, target);
  if (section != nullptr && section->kind == SectionKind::import_stubs) {
    const auto jump = code_.lower_bound(target);
    return jump != code_.end() ? jump->second.target : 0;
  }
  if (const Extent* symbol = extent_at(program_.symbols, target)) return symbol->begin;
  return section != nullptr ? target : 0;
}

void ReferenceGraph::add_reference(std::uintptr_t from, std::uintptr_t instruction, std::uintptr_t target) {
  const std::uintptr_t to = node_address(target);
  if (to == 0 || to == from) return;
  if (!nodes_.contains(to)) unscanned_.push_back(to);
  nodes_[to].referrers.push_back(from);
  nodes_[from].references.push_back({instruction, to});
}

void ReferenceGraph::scan(std::uintptr_t address) {
  const Extent* const symbol = extent_at(program_.symbols, address);
  if (symbol == nullptr) {
    const Extent* const section = extent_at(program_.sections, address);
    if (section != nullptr && section->kind != SectionKind::code)
      return scan_pointers(address, *boundaries_.upper_bound(address));
    return nodes_[address].hazards.push_back({&rules::unknown_import, symbolizer_.object_position(address)});
  }
  const std::string name = demangled(symbol->name.c_str());
  if (name.starts_with("typeinfo name "))
    return nodes_[address].hazards.push_back({&rules::compiler_text, "std::type_info::name"});
  if (name.starts_with("typeinfo ")) return;
  // The functions in this table are entry points of their own.
  if (name.starts_with("lockstep::detail::hosted_type_of<")) return;
  // If a shared library also defines the symbol, apply the rules for imported symbols. The executable's definition may
  // be only a copy of the library's variable, or a replacement for its function. The exception is a template
  // instantiation that no import rule names: its code is scanned like any other function.
  if (dlsym(RTLD_NEXT, symbol->name.c_str()) != nullptr) {
    const bool is_instantiation = symbol->kind == SectionKind::code && name.contains("::") &&
                                  !symbolizer_.inline_boundaries(address, address + 1).empty();
    if (!is_instantiation || import_rule(name) != &rules::unknown_import) return scan_import(address, symbol->name);
  }
  if (symbol->kind == SectionKind::code) return scan_function(*symbol, name);
  if (symbol->kind == SectionKind::writable) {
    if (is_library_variable(name)) return;
    scan_variable(*symbol, name);
  }
  if (extent_at(program_.sections, address) != nullptr) scan_pointers(address, address + symbol->bytes);
}

void ReferenceGraph::scan_import(std::uintptr_t address, const std::string& symbol) {
  const std::string name = demangled(symbol.c_str());
  const Rule* const rule = import_rule(name);
  if (rule == nullptr) return;
  Dl_info library{};
  const bool is_found = dladdr(dlsym(RTLD_NEXT, symbol.c_str()), &library) != 0;
  nodes_[address].hazards.push_back(
      {.rule = rule, .subject = qualified_name(name), .object = is_found ? library.dli_fname : ""});
}

void ReferenceGraph::scan_function(const Extent& function, const std::string& name) {
  if (is_sdk_function(name)) return;
  const auto boundaries = symbolizer_.inline_boundaries(function.begin, function.begin + function.bytes);
  if (boundaries.empty()) {
    // The function has no debug information. Ignore it if it is a known deterministic function of a runtime library
    // that was linked statically.
    if (import_rule(name) == nullptr) return;
    reads_code_without_debug_info_ = true;
    const Rule* const rule = SourceFrame{name}.is_library() ? function_rule(name) : &rules::no_debug_info;
    if (rule != nullptr) nodes_[function.begin].hazards.push_back({rule, qualified_name(name)});
  }
  for (const std::uintptr_t boundary : boundaries) scan_inlined(function.begin, boundary);
  for (const auto& entry : instructions_of(code_, function)) scan_instruction(function.begin, entry);
}

/// Examines the functions that contain `instruction`, including inlined ones. Checks the names of library functions
/// against the rules, and saves the user's functions for scan_sources().
void ReferenceGraph::scan_inlined(std::uintptr_t address, std::uintptr_t instruction) {
  const CallChain frames = position_of(instruction);
  for (auto frame = frames.begin(); frame != frames.end(); ++frame) {
    const auto [known, is_new] = traits_.try_emplace(frame->function);
    if (is_new)
      known->second = {function_rule(frame->function),
                       SourceFrame{frame->function, frame->definition.file}.is_library()};
    if (known->second.rule != nullptr)
      nodes_[address].hazards.push_back({known->second.rule, qualified_name(frame->function), {frames.begin(), frame}});
    if (!known->second.is_library && frame->definition.line != 0)
      user_functions_[frame->definition].try_emplace(address, frames.begin(), frame + 1);
  }
}

void ReferenceGraph::scan_instruction(std::uintptr_t address, const Instructions::value_type& entry) {
  const auto& [at, instruction] = entry;
  add_reference(address, at, instruction.target);
  if (instruction.is_indirect_call)
    nodes_[address].hazards.push_back({&rules::indirect_call, "call through a pointer", position_of(at)});
  if (const Rule* rule = instruction_rule(instruction.mnemonic))
    nodes_[address].hazards.push_back({rule, instruction.mnemonic, position_of(at)});
}

void ReferenceGraph::scan_variable(const Extent& symbol, const std::string& name) {
  const StaticVariable variable = symbolizer_.variable(symbol.begin).value_or(StaticVariable{});
  if (variable.is_const) return scan_initialiser(symbol.begin, variable);
  nodes_[symbol.begin].hazards.push_back({&rules::writable_static, qualified_name(name), {}, variable.definition});
}

/// Scans the static initialisation code of a const variable, because that code could compute a nondeterministic value.
void ReferenceGraph::scan_initialiser(std::uintptr_t address, const StaticVariable& variable) {
  const auto refers_to_variable = [&](const auto& entry) { return node_address(entry.second.target) == address; };
  const auto defines_variable = [&](const SourceFrame& frame) {
    return frame.function == initialiser_name && frame.file == variable.definition.file &&
           frame.line >= variable.definition.line && frame.line < variable.next_line;
  };
  for (const auto& [begin, function] : program_.symbols) {
    if (!function.name.starts_with("_GLOBAL__sub_I") && !is_initialiser(function.name)) continue;
    if (std::ranges::none_of(instructions_of(code_, function), refers_to_variable)) continue;
    for (const auto& entry : instructions_of(code_, function)) {
      if (std::ranges::any_of(position_of(entry.first), defines_variable)) scan_instruction(address, entry);
    }
  }
}

void ReferenceGraph::scan_pointers(std::uintptr_t begin, std::uintptr_t end) {
  constexpr std::size_t word_bytes = sizeof(std::uintptr_t);
  if (extent_at(program_.sections, begin)->name.starts_with(".got")) end = begin + word_bytes;
  for (std::uintptr_t at = round_up(begin, word_bytes); at + word_bytes <= end; at += word_bytes) {
    if (const auto imported = program_.imports.find(at); imported != program_.imports.end()) {
      scan_import(begin, imported->second);
    } else if (const Extent* section = extent_at(program_.sections, word_at(at))) {
      if (section->kind != SectionKind::code || program_.symbols.contains(word_at(at)))
        add_reference(begin, 0, word_at(at));
    }
  }
}

void ReferenceGraph::scan_sources() {
  SourceFile::Names draws{"random", "random_below"};
  for (std::size_t known = 0; std::exchange(known, draws.size()) != draws.size();) {
    for (const auto& [start, copies] : user_functions_) {
      const std::string name = qualified_name(copies.begin()->second.back().function);
      if (source(start.file).calls(start.line, draws)) draws.insert(name.substr(name.rfind(':') + 1));
    }
  }
  for (auto& [start, copies] : user_functions_) {
    if (start.file.ends_with("_generated.h")) continue;
    auto violations = source(start.file).check(start.line, draws);
    if (source(start.file).empty()) violations.push_back({&rules::no_source, "source text", 1});
    for (const auto& [rule, subject, line] : violations) {
      for (auto& [address, position] : copies) {
        position.back().file = start.file;
        position.back().line = line;
        nodes_[address].hazards.push_back({rule, subject, position});
      }
    }
  }
}

void ReferenceGraph::mark_reaching(GraphNode& marked) {
  if (marked.reaches_hazard) return;
  marked.reaches_hazard = true;
  for (const std::uintptr_t referrer : marked.referrers) mark_reaching(nodes_.at(referrer));
}

/// A path in the reference graph, from a handler to a function or variable.
struct Route {
  CallChain user_frames = {};
  bool ends_in_user_code = false;
  bool has_line = false;  ///< False if the last frame has no line number. The function's first line is then used.
  /// Set if the path has entered an accepted library, and has not returned to user code.
  const Exemption* exemption = nullptr;

  [[nodiscard]] SourceLine last_line() const {
    return user_frames.empty() ? SourceLine{} : SourceLine{user_frames.back().file, user_frames.back().line};
  }
};

using Exemptions = std::span<const Exemption>;

const Exemption* find_library(Exemptions exemptions, const std::string& name, const std::string& source,
                              const std::string& object = {}) {
  const auto found = std::ranges::find_if(
      exemptions, [&](const Exemption& each) { return each.call.empty() && selects(each.code, name, source, object); });
  return found == exemptions.end() ? nullptr : &*found;
}

/// Returns the exemption that accepts `hazard` at the end of `route`, or null. A function that is known to be
/// nondeterministic is accepted only if the library calls it.
const Exemption* find_exemption(Exemptions exemptions, const Hazard& hazard, const Route& route) {
  if (route.exemption != nullptr) return route.exemption;
  constexpr std::array unproven{&rules::unknown_import, &rules::libm, &rules::writable_static, &rules::no_debug_info};
  if (std::ranges::count(unproven, hazard.rule) == 0) return nullptr;
  return find_library(exemptions, hazard.subject, hazard.definition.file, hazard.object);
}

Route extended(Route route, const CallChain& frames, Exemptions exemptions) {
  for (const SourceFrame& frame : frames) {
    route.ends_in_user_code = !frame.file.empty() && !frame.is_library();
    const Exemption* const exemption = find_library(exemptions, qualified_name(frame.function), frame.file);
    if (exemption != nullptr || route.ends_in_user_code) route.exemption = exemption;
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
    if (exemptions_.data() != handler.exemptions.data()) steps_.clear();
    exemptions_ = handler.exemptions;
    std::set<std::tuple<std::uintptr_t, SourceLine, bool, const Exemption*>> visited;
    std::vector<std::pair<const Hazard*, Route>> reached;
    for (std::deque queue{std::pair(handler.address, Route{})}; !queue.empty(); queue.pop_front()) {
      const auto& [address, route] = queue.front();
      for (const Hazard& hazard : graph_.node(address).hazards)
        reached.emplace_back(&hazard, extended(route, hazard.position, exemptions_));
      for (const Reference& reference : graph_.node(address).references) {
        if (!graph_.node(reference.node).reaches_hazard) continue;
        Route next = follow(route, reference.instruction);
        if (visited.emplace(reference.node, next.last_line(), next.ends_in_user_code, next.exemption).second)
          queue.emplace_back(reference.node, std::move(next));
      }
    }
    std::erase_if(reached, [](const auto& each) {
      return each.first->rule->only_in_user_code && !each.second.ends_in_user_code;
    });
    std::set<std::string> located;
    for (const auto& [hazard, route] : reached) {
      if (route.has_line && route.exemption == nullptr) located.insert(hazard->subject);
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
    if (!steps_.contains(instruction)) steps_[instruction] = extended({}, graph_.position_of(instruction), exemptions_);
    const Route& step = steps_[instruction];
    route.user_frames.append_range(step.user_frames);
    if (!step.user_frames.empty()) route.has_line = step.has_line;
    if (!step.user_frames.empty() || step.exemption != nullptr) route.exemption = step.exemption;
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
    if (const Exemption* exemption = find_exemption(exemptions_, hazard, route)) reason = exemption->reason;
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
  Exemptions exemptions_;  // Those of the current handler.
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

AddressRanges stubs_and_code_with_debug_info(const Executable& program, Symbolizer& symbolizer) {
  AddressRanges parts = symbolizer.ranges_with_debug_info();
  // The ranges of functions that the linker discarded are not in the code.
  std::erase_if(parts, [&](const auto& part) {
    const Extent* const section = extent_at(program.sections, part.first);
    return section == nullptr || section->kind != SectionKind::code;
  });
  for (const auto& [begin, section] : program.sections) {
    if (section.kind == SectionKind::import_stubs) parts.emplace(begin, begin + section.bytes);
  }
  return parts;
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
  const std::vector<EntryPoint> handlers = entry_points(application);
  std::vector<std::uintptr_t> addresses(handlers.size());
  std::ranges::transform(handlers, addresses.begin(), &EntryPoint::address);
  // Most of a program is lockstep's own code. Disassembling it takes seconds, and the graph rarely needs it.
  Instructions code = LOCKSTEP_TRY(disassemble(program, stubs_and_code_with_debug_info(program, symbolizer)));
  std::optional<ReferenceGraph> graph(std::in_place, program, code, symbolizer, addresses);
  if (graph->reads_code_without_debug_info()) {
    code = LOCKSTEP_TRY(disassemble(program, {{program.bias, INTPTR_MAX}}));
    graph.emplace(program, code, symbolizer, addresses);
  }
  FindingCollector collector(*graph);
  for (const EntryPoint& handler : handlers) collector.search(handler);
  Report report{.handlers = handlers.size()};
  collector.move_to(report);
  return report;
}

}  // namespace lockstep::lint
