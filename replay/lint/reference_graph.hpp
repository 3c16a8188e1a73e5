// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The functions and data of this executable that a set of entry points can reach. Any reference counts as a call, so
/// the graph includes callbacks, vtables and tables of function pointers. Not thread-safe.

#include <cstdint>
#include <map>
#include <set>
#include <span>
#include <string>
#include <unordered_map>
#include <vector>

#include "replay/lint/disassembly.hpp"
#include "replay/lint/source_file.hpp"
#include "runtime/executor/symbolizer.hpp"

namespace lockstep::lint {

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

class ReferenceGraph {
 public:
  /// Finds all functions and data that `entry_points` can reach. The first three arguments must outlive the graph.
  ReferenceGraph(const Executable& program, const Instructions& code, Symbolizer& symbolizer,
                 std::span<const std::uintptr_t> entry_points);

  [[nodiscard]] const GraphNode& node(std::uintptr_t address) const { return nodes_.at(address); }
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
  void scan_import(std::uintptr_t address, const std::string& name);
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
};

}  // namespace lockstep::lint
