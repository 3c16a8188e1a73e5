// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A ConversionPlan decides how the values of an old StateDescriptor become values of this program's types. It compares
/// only types, and StateConverter applies the result to stored values. Not thread-safe.

#include <map>
#include <set>
#include <tuple>

#include "lockstep/state_view.hpp"

namespace lockstep::detail {

/// A state type of the running program, to which old values are converted.
struct TargetType {
  const StateTable* table = nullptr;
  std::uint32_t index = 0;

  const StateType& operator*() const { return table->types()[index]; }
  const StateType* operator->() const { return &**this; }
  [[nodiscard]] const TypeCode& code() const { return table->code(index); }
  [[nodiscard]] TargetType part(std::size_t i) const { return {table, (*this)->parts[i].type}; }
};

/// Returns the new name that the Renames list of the struct `owner` gives to `name`. Returns `name` if it is not
/// renamed or `owner` is null.
[[nodiscard]] std::string_view name_after_renames(const TypeCode* owner, std::string_view name);

/// Returns the path of part `index` of the type at `path`, as in StateChange.
[[nodiscard]] std::string path_of_part(const std::string& path, const StateType& type, std::size_t index);
/// Returns the key under which a manifest lists the hook for From<from> of the struct at `path`.
[[nodiscard]] std::string hook_key(std::uint32_t from, const std::string& path);

struct Conversion {
  enum class Step { copy, integer, real, string, structure, array, optional, vector, ring, pool, map, table, stream };
  /// Describes how to convert one part of a value: a struct's field, or a container's keys or elements. A Table has
  /// its rows, followed by its keys if those are kept.
  struct Part {
    const Conversion* conversion = nullptr;
    std::uint32_t old_offset = 0;
    std::uint32_t new_offset = 0;
    std::string_view old_name = {};
  };

  const StateType* was = nullptr;
  TargetType is = {};
  Step step = Step::structure;
  std::vector<Part> parts = {};
  decltype(MigrateHook::run) hook = nullptr;
  Int128 scale = 1;  ///< Factor that converts a stored integer to its new unit, such as 1000 from seconds to ms.
  /// Set if an enum's values changed. Maps each old value that is still valid to its new value.
  std::optional<std::map<std::int64_t, std::int64_t>> renumbered = {};
  /// True if the old bytes, and those of all blocks that the value owns, are a valid value of the new type.
  bool is_unchanged = false;
};

/// Returns a conversion of each type in `table` to itself, in the table's order. The elements point to each other.
/// Hooks, Renames and Retires do not apply.
[[nodiscard]] std::vector<Conversion> identity_conversions(const StateTable& table);

class ConversionPlan {
 public:
  /// Plans the upgrade from release `from` to release `to`. `old` must outlive the plan.
  ConversionPlan(const StateDescriptor& old, std::uint32_t from, std::uint32_t to) : old_(old), from_(from), to_(to) {}
  ConversionPlan(const ConversionPlan&) = delete;
  ConversionPlan& operator=(const ConversionPlan&) = delete;

  /// Plans how to convert a value of the old type `was` to the new type that `table` describes. Do not run the returned
  /// conversion unless problems() is empty.
  const Conversion& add(const StateType& was, const StateTable& table);

  /// Returns the changes that would lose or misread data. Each entry says how to fix the problem.
  [[nodiscard]] const std::vector<StateChange>& problems() const { return problems_; }
  /// Returns what the upgrade will do: the migrate() hooks that it runs and the fields that it renames or drops.
  [[nodiscard]] const std::vector<StateChange>& actions() const { return actions_; }
  [[nodiscard]] bool runs_hook() const { return runs_hook_; }
  /// Returns true if any struct has a field that gets no old value.
  [[nodiscard]] bool adds_field() const { return adds_field_; }
  /// Returns the N and the old path of each hook for an earlier upgrade.
  [[nodiscard]] const std::set<std::pair<std::uint32_t, std::string>>& earlier_hooks() const { return earlier_hooks_; }
  /// Returns true if any old value is converted to the type that has this code.
  [[nodiscard]] bool converts_to(const TypeCode& code) const;
  /// Makes the conversions omit the calls of their hooks.
  void disable_hooks() { calls_hooks_ = false; }
  [[nodiscard]] bool calls_hooks() const { return calls_hooks_; }
  /// Returns true if a map with this old key type may iterate in a different order after the upgrade.
  [[nodiscard]] bool reorders(const StateType& key) const { return reordered_keys_.contains(&key); }

 private:
  const Conversion& plan(const StateType& was, TargetType is, const std::string& path, const TypeCode* owner);
  void find_unchanged();
  bool plan_number(Conversion& number, const std::string& path, const TypeCode* owner);
  void plan_enum(Conversion& number, const std::string& path, const TypeCode* owner);
  bool plan_container(Conversion& container, const std::string& path, const TypeCode* owner);
  bool plan_struct(Conversion& structure, const std::string& path);
  void plan_hook(Conversion& structure, const std::string& path);
  void plan_field(Conversion& structure, const StatePart& field, const std::string& path);

  const StateDescriptor& old_;
  std::uint32_t from_;
  std::uint32_t to_;
  // The conversions planned so far, keyed by old type, new type, the struct whose Retires and Renames lists apply, and
  // path. A conversion between structs has neither of the last two, so its problems are reported once.
  std::map<std::tuple<const StateType*, const TypeCode*, const TypeCode*, std::string>, Conversion> conversions_;
  std::set<const StateType*> reordered_keys_;
  std::vector<StateChange> problems_;
  std::vector<StateChange> actions_;
  std::set<std::pair<std::uint32_t, std::string>> earlier_hooks_;
  bool runs_hook_ = false;
  bool adds_field_ = false;
  bool calls_hooks_ = true;
};

}  // namespace lockstep::detail
