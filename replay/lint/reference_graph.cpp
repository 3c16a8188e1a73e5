// SPDX-License-Identifier: Apache-2.0
#include "replay/lint/reference_graph.hpp"

#include <dlfcn.h>

#include <algorithm>
#include <fstream>
#include <ranges>
#include <sstream>
#include <utility>

#include "base/aligned_buffer.hpp"

namespace lockstep::lint {
namespace {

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
  return *reinterpret_cast<const std::uintptr_t*>(address);  // NOLINT(performance-no-int-to-ptr)
}

}  // namespace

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
  // If a shared library also defines the symbol, apply the rules for imported symbols. The executable's definition may
  // be only a copy of the library's variable, or a replacement for its function. The exception is a template
  // instantiation that no import rule names: its code is scanned like any other function.
  if (dlsym(RTLD_NEXT, symbol->name.c_str()) != nullptr) {
    const bool is_instantiation = symbol->kind == SectionKind::code && name.contains("::") &&
                                  !symbolizer_.inline_boundaries(address, address + 1).empty();
    if (!is_instantiation || import_rule(name) != &rules::unknown_import) return scan_import(address, name);
  }
  if (symbol->kind == SectionKind::code) return scan_function(*symbol, name);
  if (symbol->kind == SectionKind::writable) {
    if (is_library_variable(name)) return;
    scan_variable(*symbol, name);
  }
  if (extent_at(program_.sections, address) != nullptr) scan_pointers(address, address + symbol->bytes);
}

void ReferenceGraph::scan_import(std::uintptr_t address, const std::string& name) {
  if (const Rule* rule = import_rule(name)) nodes_[address].hazards.push_back({rule, qualified_name(name)});
}

void ReferenceGraph::scan_function(const Extent& function, const std::string& name) {
  if (is_sdk_function(name)) return;
  const auto boundaries = symbolizer_.inline_boundaries(function.begin, function.begin + function.bytes);
  if (boundaries.empty()) {
    // The function has no debug information. Ignore it if it is a known deterministic function of a runtime library
    // that was linked statically.
    if (import_rule(name) == nullptr) return;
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
      scan_import(begin, demangled(imported->second.c_str()));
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
  if (std::exchange(marked.reaches_hazard, true)) return;
  for (const std::uintptr_t referrer : marked.referrers) mark_reaching(nodes_.at(referrer));
}

}  // namespace lockstep::lint
