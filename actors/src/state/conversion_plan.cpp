// SPDX-License-Identifier: Apache-2.0
#include "actors/src/state/conversion_plan.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <bit>
#include <span>
#include <utility>

namespace lockstep::detail {
namespace {

using ConversionStep = Conversion::Step;

bool is_retired(const TypeCode* owner, std::string_view name) {
  return owner != nullptr && std::ranges::count(owner->retires, name) != 0;
}

/// Returns true for a Hosted whose saved form is no struct, and so is its only field.
bool hosts_one_value(const StateType& type) {
  return type.is_hosted() && type.parts.size() == 2 && type.parts[0].name == "saved";
}

std::string hook_advice(std::uint32_t from) {
  return fmt::format("use From<{}> and `.release = {}` to run the hook in this upgrade", from, from + 1);
}

/// Returns the conversion step for a container of this kind. Returns nullopt if `kind` is not a known container format.
std::optional<ConversionStep> container_step(std::string_view kind) {
  using enum Conversion::Step;
  static constexpr std::pair<std::string_view, ConversionStep> steps[] = {
      {"string/1", string},      {"array", array},          {"optional/1", optional}, {"vector/1", vector},
      {"ring/2", ring},          {"pool/1", pool},          {"map/3", map},           {"hash_map/3", map},
      {"stream/1", stream},      {"held_stream/1", stream}, {"table/1", table},       {"table/2", table},
      {"fixed_string/1", string}};
  for (const auto& [name, step] : steps) {
    if (name == kind) return step;
  }
  return std::nullopt;
}

/// Returns true if the number type `is` can hold every value of `was`.
bool holds_all_values(const StateType& was, TargetType is) {
  if (was.kind == is->kind) return was.bytes <= is->bytes;
  if (was.kind == "bool") return is->kind == "int" || is->kind == "uint";
  return was.kind == "uint" && is->kind == "int" && was.bytes < is->bytes;
}

/// Returns the factor that converts a stored Fixed or duration to the new type's unit, such as 1000 from seconds to
/// milliseconds. Returns 0 if the factor is not a whole number.
Int128 unit_ratio(const StateType& was, TargetType is) {
  Int128 old_unit = 1;
  Int128 new_unit = 1;
  if (was.kind == "fixed") {
    for (std::uint64_t i = 0; i < is->parameter; ++i) old_unit *= 10;
    for (std::uint64_t i = 0; i < was.parameter; ++i) new_unit *= 10;
  } else if (was.parameter != is->parameter) {
    old_unit = Int128{was.parameter >> 32} * (is->parameter & UINT32_MAX);
    new_unit = Int128{is->parameter >> 32} * (was.parameter & UINT32_MAX);
  }
  return new_unit != 0 && old_unit % new_unit == 0 ? old_unit / new_unit : 0;
}

std::int64_t all_flags(const Enumerators& names) {
  std::int64_t mask = 0;
  for (const auto& [name, value] : names) mask |= std::has_single_bit(static_cast<std::uint64_t>(value)) ? value : 0;
  return mask;
}

/// Returns true if an enumerator is the mask of all flags (such as flatc's ANY) and changed only because a flag was
/// added. Such an enumerator is not renumbered, because stored values would then gain the new flag.
bool is_grown_mask(const Enumerators& before, std::int64_t old_value, const Enumerators& after, std::int64_t value) {
  return std::popcount(static_cast<std::uint64_t>(old_value)) > 1 && old_value == all_flags(before) &&
         value == all_flags(after) && (value & old_value) == old_value &&
         std::ranges::count(after, old_value, &Enumerators::value_type::second) == 0;
}

bool has_same_layout(const StateDescriptor& old, const StateType& was, TargetType is,
                     std::set<std::pair<const StateType*, std::uint32_t>>& seen) {
  if (!seen.emplace(&was, is.index).second) return true;
  if (was.kind != is->kind || was.bytes != is->bytes || was.parameter != is->parameter ||
      was.enumerators != is->enumerators || was.parts.size() != is->parts.size())
    return false;
  for (std::size_t i = 0; i < was.parts.size(); ++i) {
    if (was.parts[i].name != is->parts[i].name || was.parts[i].offset != is->parts[i].offset ||
        !has_same_layout(old, old.type(was.parts[i]), is.part(i), seen))
      return false;
  }
  return true;
}

/// Returns true if no hook runs, and each part of the value stays in its place.
bool keeps_parts_in_place(const Conversion& whole) {
  const auto stays = [](const Conversion::Part& part) { return part.old_offset == part.new_offset; };
  return whole.hook == nullptr && whole.was->bytes == whole.is->bytes && whole.parts.size() == whole.is->parts.size() &&
         whole.parts.size() == whole.was->parts.size() && std::ranges::all_of(whole.parts, stays);
}

/// Returns true if a struct or array can be converted by copying its bytes unchanged.
bool is_plain_copy(const Conversion& whole) {
  const auto is_copied = [](const Conversion::Part& part) { return part.conversion->step == ConversionStep::copy; };
  return keeps_parts_in_place(whole) && std::ranges::all_of(whole.parts, is_copied);
}

const Conversion& plan_identity(TargetType type, std::vector<Conversion>& all) {
  using enum Conversion::Step;
  Conversion& how = all[type.index];
  if (how.was != nullptr) return how;
  const ConversionStep step = type->kind == "struct" ? structure : container_step(type->kind).value_or(copy);
  how = {.was = &*type, .is = type, .step = type->is_fixed_string() ? copy : step, .is_unchanged = true};
  for (std::size_t i = 0; i < type->parts.size(); ++i)
    how.parts.push_back({&plan_identity(type.part(i), all), type->parts[i].offset, type->parts[i].offset});
  if (step == table) std::ranges::reverse(how.parts);
  if ((step == structure || step == array) && is_plain_copy(how)) how.step = copy;
  return how;
}

/// Returns true if a value is unchanged provided that its parts are.
bool is_unchanged_itself(const Conversion& how) {
  if (how.was->alignment != how.is->alignment) return false;
  if (how.step == ConversionStep::copy) return true;
  if (how.step == ConversionStep::integer || how.step == ConversionStep::real) return false;
  if (how.is.code().is_cursor) return false;  // StateConverter must look at each sweep in progress.
  return how.was->kind == how.is->kind && how.was->parameter == how.is->parameter &&
         (how.step == ConversionStep::stream || keeps_parts_in_place(how));
}

}  // namespace

std::string_view name_after_renames(const TypeCode* owner, std::string_view name) {
  for (std::size_t i = 0; owner != nullptr && i < owner->renames.size(); i += 2) {
    if (owner->renames[i] == name) return owner->renames[i + 1];
  }
  return name;
}

std::string path_of_part(const std::string& path, const StateType& type, std::size_t index) {
  if (type.kind == "struct") return path.empty() ? type.parts[index].name : path + "." + type.parts[index].name;
  if (container_step(type.kind) == ConversionStep::optional) return path;
  return path + (index + 1 < type.parts.size() ? "[key]" : "[]");
}

std::string hook_key(std::uint32_t from, const std::string& path) {
  return fmt::format("hook From<{}> of state{}{}", from, path.empty() ? "" : " field ", path);
}

std::vector<Conversion> identity_conversions(const StateTable& table) {
  std::vector<Conversion> all(table.types().size());
  plan_identity({&table}, all);
  return all;
}

const Conversion& ConversionPlan::add(const StateType& was, const StateTable& table) {
  const std::size_t known = conversions_.size();
  const Conversion& result = plan(was, {&table}, "", nullptr);
  if (conversions_.size() != known) find_unchanged();
  return result;
}

bool ConversionPlan::converts_to(const TypeCode& code) const {
  return std::ranges::any_of(conversions_, [&](const auto& each) { return &each.second.is.code() == &code; });
}

/// A type can contain itself, so a change spreads to the enclosing types in several passes.
void ConversionPlan::find_unchanged() {
  for (auto& [types, how] : conversions_) how.is_unchanged = is_unchanged_itself(how);
  const auto has_changed = [](const Conversion::Part& part) { return !part.conversion->is_unchanged; };
  for (bool has_spread = true; std::exchange(has_spread, false);) {
    for (auto& [types, how] : conversions_) {
      if (!how.is_unchanged || std::ranges::none_of(how.parts, has_changed)) continue;
      how.is_unchanged = false;
      has_spread = true;
    }
  }
}

const Conversion& ConversionPlan::plan(const StateType& was, TargetType is, const std::string& path,
                                       const TypeCode* owner) {
  const bool is_struct = is->kind == "struct";
  if (!is_struct && hosts_one_value(was)) return plan(old_.type(was.parts[0]), is, path, owner);
  const bool is_shared = is_struct && was.kind == "struct";
  const auto [entry, is_new] =
      conversions_.try_emplace({&was, &is.code(), is_struct ? nullptr : owner, is_shared ? "" : path});
  Conversion& result = entry->second;
  if (!is_new) return result;
  result = {.was = &was, .is = is};
  const bool is_possible = is_struct                  ? plan_struct(result, path)
                           : container_step(is->kind) ? plan_container(result, path, owner)
                                                      : plan_number(result, path, owner);
  // The text of each problem and action in this file follows "state field PATH ". See StateChange::text().
  if (!is_possible)
    problems_.push_back({path, fmt::format("cannot be converted from {} to {} automatically; list the field in Retires "
                                           "and set it in `void migrate(lockstep::From<{}>, lockstep::StateView old)`",
                                           old_.name_of(was), is.table->name_of(is.index), from_)});
  return result;
}

bool ConversionPlan::plan_number(Conversion& number, const std::string& path, const TypeCode* owner) {
  // A Fixed, a duration or a time point is converted as the number that it stores.
  while (!number.is->parts.empty()) {
    if (number.was->kind != number.is->kind) return false;
    number.scale *= unit_ratio(*number.was, number.is);
    number.was = &old_.type(number.was->parts[0]);
    number.is = number.is.part(0);
  }
  const bool is_real = number.is->kind == "float";
  if (number.scale == 0 || (is_real && number.scale != 1) || !holds_all_values(*number.was, number.is)) return false;
  if (!number.is->enumerators.empty()) plan_enum(number, path, owner);
  number.step = is_real ? ConversionStep::real : ConversionStep::integer;
  if (number.was->bytes == number.is->bytes && number.scale == 1 && !number.renumbered)
    number.step = ConversionStep::copy;
  return true;
}

void ConversionPlan::plan_enum(Conversion& number, const std::string& path, const TypeCode* owner) {
  const Enumerators& before = number.was->enumerators;
  const Enumerators& after = number.is->enumerators;
  std::map<std::int64_t, std::int64_t> values;
  bool has_changed = false;
  for (const auto& [name, value] : before) {
    const auto now = after.find(after.contains(name) ? std::string_view(name) : name_after_renames(owner, name));
    if (now != after.end() && is_grown_mask(before, value, after, now->second)) continue;
    has_changed = has_changed || now == after.end() || now->second != value;
    if (now != after.end()) {
      values[value] = now->second;
    } else if (!is_retired(owner, name)) {
      problems_.push_back({path, fmt::format("lost the enumerator {0}; add Renames<\"{0}\", \"NEW_NAME\"> to the "
                                             "field's struct, or Retires<\"{0}\"> if no stored value uses it",
                                             name)});
    }
  }
  if (has_changed) number.renumbered = std::move(values);
}

bool ConversionPlan::plan_container(Conversion& container, const std::string& path, const TypeCode* owner) {
  using enum Conversion::Step;
  const StateType& was = *container.was;
  const TargetType is = container.is;
  const auto old_step = container_step(was.kind);
  const auto step = container.step = *container_step(is->kind);
  if (step == stream) return old_step == stream;
  if (step == string) {
    if (was.is_fixed_string() && was.kind == is->kind && was.bytes == is->bytes) container.step = copy;
    return old_step == string;
  }
  if (step == optional && old_step != optional) {
    container.parts.push_back({&plan(was, is.part(0), path, owner)});
    return true;
  }
  if (step == table) {
    if (old_step != table && old_step != map) return false;
    container.parts.push_back({&plan(old_.type(was.parts[1]), is.part(1), path + "[]", owner)});
    const StateType& old_key = old_.type(was.parts[0]);
    std::set<std::pair<const StateType*, std::uint32_t>> seen;
    const bool keeps_key = was.parameter == is->parameter && has_same_layout(old_, old_key, is.part(0), seen);
    if (!keeps_key) reordered_keys_.insert(&old_key);
    if (keeps_key || old_step == map) container.parts.push_back({&plan(old_key, is.part(0), path + "[key]", owner)});
    return true;
  }
  const bool stays_map = step == map && (old_step == map || old_step == table);
  const bool stays_sequence =
      (step == vector || step == ring) && (old_step == array || old_step == vector || old_step == ring);
  if (!stays_sequence && !stays_map && (old_step != step || was.parameter > is->parameter)) return false;
  for (std::size_t i = 0; i < was.parts.size(); ++i)
    container.parts.push_back({&plan(old_.type(was.parts[i]), is.part(i), path_of_part(path, was, i), owner)});
  if (step == array && is_plain_copy(container)) container.step = copy;
  if (step == map) {
    const Conversion& key = *container.parts[0].conversion;
    const bool stays_sorted = is->kind.starts_with("map") && key.step == integer && !key.renumbered;
    if (was.kind != is->kind || was.parameter != is->parameter ||
        !(key.step == copy || key.step == string || stays_sorted))
      reordered_keys_.insert(&old_.type(was.parts[0]));
  }
  return true;
}

bool ConversionPlan::plan_struct(Conversion& structure, const std::string& path) {
  plan_hook(structure, path);
  if (structure.was->kind != "struct") {
    adds_field_ = true;
    if (structure.hook != nullptr || !hosts_one_value(*structure.is)) return structure.hook != nullptr;
    structure.parts.push_back({&plan(*structure.was, structure.is.part(0), path, nullptr), 0, 0, "saved"});
    return true;
  }
  // The change log is the last field. It is empty in a migration.
  const bool drops_log = structure.was->is_hosted() && !structure.is->is_hosted();
  for (std::size_t i = 0; i < structure.was->parts.size() - (drops_log ? 1 : 0); ++i)
    plan_field(structure, structure.was->parts[i], path_of_part(path, *structure.was, i));
  adds_field_ |= structure.parts.size() < structure.is->parts.size();
  if (!structure.parts.empty() && is_plain_copy(structure)) structure.step = ConversionStep::copy;
  return true;
}

void ConversionPlan::plan_hook(Conversion& structure, const std::string& path) {
  const TypeCode& code = structure.is.code();
  if (code.has_overloaded_hooks && from_ > max_overloaded_release)
    problems_.push_back({path, fmt::format("has several migrate() hooks, which is supported only up to release {}; "
                                           "remove the hooks of earlier releases",
                                           max_overloaded_release)});
  for (const MigrateHook& hook : code.hooks) {
    if (hook.from >= to_) {
      problems_.push_back(
          {path, fmt::format("has a migrate() hook for From<{}>, but this program declares release {}; set `.release = "
                             "{}` in the options of lockstep::run() or TestKit{}",
                             hook.from, to_, hook.from + 1, hook.from == from_ ? "" : ", or " + hook_advice(from_))});
    } else if (hook.from == from_) {
      structure.hook = hook.run;
      runs_hook_ = true;
      actions_.push_back({path, "is converted by its migrate() hook"});
    } else if (hook.from < from_) {
      earlier_hooks_.emplace(hook.from, path);
    }
  }
}

void ConversionPlan::plan_field(Conversion& structure, const StatePart& field, const std::string& path) {
  const TypeCode& code = structure.is.code();
  const auto reject = [&](std::string what) { problems_.push_back({path, std::move(what)}); };
  const bool skips_hook = !code.hooks.empty() && structure.hook == nullptr;
  const auto reject_skipped_hook = [&] {
    reject(fmt::format("is retired, but the migrate() hook of its struct would not run; {}, or delete the hook",
                       hook_advice(from_)));
  };
  const std::string_view name = name_after_renames(&code, field.name);
  const auto target = std::ranges::find(structure.is->parts, name, &StatePart::name);
  if (target == structure.is->parts.end()) {
    if (!is_retired(&code, field.name) && !is_retired(&code, name))
      return reject(
          fmt::format("would be lost; to drop it, add `using Retires = lockstep::Retires<\"{0}\">;` to its "
                      "struct, or to keep it, `using Renames = lockstep::Renames<\"{0}\", \"NEW_NAME\">;`",
                      field.name));
    if (code.has_overloaded_hooks && code.hooks.empty())
      return reject("is retired, but migrate() cannot be called; make the hook public and check its parameters");
    if (skips_hook) return reject_skipped_hook();
    return actions_.push_back({path, "is retired"});
  }
  const TargetType type{structure.is.table, target->type};
  // A Retires or Renames entry may be left over from an earlier upgrade. The checks below keep such an entry from
  // resetting or moving the field a second time.
  std::set<std::pair<const StateType*, std::uint32_t>> seen;
  const bool is_replaced = is_retired(&code, field.name) && !has_same_layout(old_, old_.type(field), type, seen);
  if (is_replaced && skips_hook) return reject_skipped_hook();
  if (is_retired(&code, field.name) && structure.hook != nullptr) {
    if (!is_replaced) return reject("is listed in Retires, but has not changed; remove it from the list");
    return actions_.push_back(
        {path, "is retired, and its struct's migrate() hook runs to set the new field of that name"});
  }
  if (name != field.name) {
    if (std::ranges::count(structure.was->parts, name, &StatePart::name) != 0 ||
        std::ranges::count(structure.parts, target->offset, &Conversion::Part::new_offset) != 0)
      return reject(fmt::format(
          "cannot be renamed to {}, because another old field already maps to that name; correct Renames", name));
    actions_.push_back({path, fmt::format("is renamed to {}", name)});
  }
  structure.parts.push_back({&plan(old_.type(field), type, path, &code), field.offset, target->offset, field.name});
}

}  // namespace lockstep::detail
