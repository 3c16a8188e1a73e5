// SPDX-License-Identifier: Apache-2.0
#include "lockstep/state_descriptor.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <bit>
#include <charconv>
#include <deque>
#include <map>
#include <set>

#include "actors/src/state/state_text.hpp"
#include "lockstep/detail/digest.hpp"
#include "lockstep/detail/event_log.hpp"

namespace lockstep {
namespace {

constexpr std::string_view descriptor_version = "state descriptor 1";
constexpr std::size_t max_state_types = 4096;

/// Removes and returns the text before the first `separator`, and removes the separator.
std::string_view take_until(std::string_view& text, char separator) {
  const std::string_view token = text.substr(0, text.find(separator));
  text.remove_prefix(std::min(text.size(), token.size() + 1));
  return token;
}

std::string encode_type(const StateType& type) {
  std::string line = fmt::format("{} {} {} {}", type.kind, type.bytes, type.alignment, type.parameter);
  for (const StatePart& part : type.parts) line += fmt::format(" {}@{}:{}", part.name, part.offset, part.type);
  for (const auto& [name, value] : type.enumerators) line += fmt::format(" {}={}", name, value);
  return line;
}

/// Parses one line of a descriptor without checking its syntax. The caller detects errors by encoding the result and
/// comparing it with the input.
StateType decode_type(std::string_view line) {
  const auto take_number = [&line](auto& number, char separator) {
    const std::string_view digits = take_until(line, separator);
    std::from_chars(digits.data(), digits.data() + digits.size(), number);
  };
  StateType type{std::string(take_until(line, ' '))};
  take_number(type.bytes, ' ');
  take_number(type.alignment, ' ');
  take_number(type.parameter, ' ');
  while (line.contains('=')) take_number(type.enumerators[std::string(take_until(line, '='))], ' ');
  while (!line.empty() && type.parts.size() < max_fields) {
    type.parts.push_back({std::string(take_until(line, '@'))});
    take_number(type.parts.back().offset, ':');
    take_number(type.parts.back().type, ' ');
  }
  return type;
}

/// Returns the type's kind without its layout version, such as "map" for "map/3".
std::string_view family_of(const StateType& type) {
  return std::string_view(type.kind).substr(0, type.kind.find('/'));
}

bool is_identifier(std::string_view name) {
  return !name.empty() && std::ranges::all_of(name, detail::is_identifier_char);
}

bool has_valid_fields(const StateType& type, const std::vector<StateType>& types) {
  std::uint64_t offset = 0;
  for (const StatePart& field : type.parts) {
    if (field.offset < offset || !is_identifier(field.name)) return false;
    if (std::ranges::count(type.parts, field.name, &StatePart::name) != 1) return false;
    offset = std::uint64_t{field.offset} + types[field.type].bytes;
  }
  return offset <= type.bytes;
}

bool is_valid_type(const StateType& type, const std::vector<StateType>& types) {
  if (!std::has_single_bit(type.alignment) || type.alignment > 16) return false;
  if (type.bytes == 0 || type.bytes % type.alignment != 0) return false;
  for (const StatePart& part : type.parts) {
    if (part.type >= types.size()) return false;
    if (type.kind != "struct" && (!part.name.empty() || part.offset != 0)) return false;
  }
  const std::string_view kind = type.kind;
  const std::string_view family = family_of(type);
  const std::size_t parts = type.parts.size();
  if (type.is_hosted() && (parts == 0 || type.parts.back().name != StateType::change_log_field)) return false;
  if (kind == "struct") return has_valid_fields(type, types);
  if (kind == "bool") return parts == 0 && type.bytes == 1;
  if (kind == "actor_key") return parts == 0 && type.bytes == sizeof(StringKey);
  if (kind == "int" || kind == "uint" || kind == "float")
    return parts == 0 && std::has_single_bit(type.bytes) && type.bytes <= 16;
  if (type.is_fixed_string()) return parts == 0 && type.bytes <= 256 && type.bytes == type.parameter + 1;
  if (family == "fixed_string" || family == "string" || family == "event") return parts == 0;
  if (type.has_keys_in_rows())
    return parts == 2 && types[type.parts[0].type].kind == "struct" && types[type.parts[1].type].kind == "struct" &&
           types[type.parts[0].type].parts.size() <= types[type.parts[1].type].parts.size();
  if (family == "map" || family == "hash_map" || family == "table") return parts == 2;
  if (parts != 1) return false;
  const StateType& element = types[type.parts[0].type];
  if (kind == "array") return type.parameter == 0 || type.parameter == type.bytes / element.bytes;
  if (kind == "fixed") return element.kind == "int" && element.bytes == type.bytes && type.parameter <= 18;
  if (kind == "duration" || kind == "time_point") return element.bytes == type.bytes;
  if (family == "stream" || family == "held_stream") return family_of(element) == "event";
  if (family == "optional") return element.bytes < type.bytes;
  return family == "vector" || family == "ring" || family == "pool";
}

/// Detects a malformed descriptor in which a type contains itself by value. Only types with a single field or element
/// type need checking: a cycle through a type with more fields would already have failed the size checks.
bool contains_itself(const StateType& start, const std::vector<StateType>& types) {
  const StateType* type = &start;
  for (std::size_t steps = 0; steps < types.size(); ++steps) {
    if (type->parts.size() != 1 || type->kind.contains('/')) return false;
    type = &types[type->parts[0].type];
  }
  return true;
}

std::string type_name(const std::vector<StateType>& types, const StateType& type, int levels) {
  if (type.kind == "int" || type.kind == "uint" || type.kind == "float")
    return fmt::format("{}{}", type.kind, type.bytes * 8);
  if (type.kind == "fixed") return fmt::format("fixed<{}>", type.parameter);
  if (type.is_hosted()) return "hosted";
  std::string name(family_of(type));
  if (name.ends_with("stream") || type.is_fixed_string()) return fmt::format("{}<{}>", name, type.parameter);
  if (type.kind == "struct" || type.parts.empty() || levels == 0) return name;
  for (const StatePart& part : type.parts)
    name += (&part == type.parts.data() ? "<" : ", ") + type_name(types, types[part.type], levels - 1);
  if (type.kind == "array") name += fmt::format(", {}", type.parameter);
  if (type.kind == "duration") name += fmt::format(", {}/{} s", type.parameter >> 32, type.parameter & UINT32_MAX);
  if (family_of(type) == "map" && type.parameter != 0) name += ", descending";
  return name + ">";
}

/// Compares two descriptors breadth first, so that each change is reported under its shortest path.
class LayoutComparison {
 public:
  LayoutComparison(const StateDescriptor& before, const StateDescriptor& after) : before_(before), after_(after) {}

  std::vector<StateChange> run() && {
    pending_.push_back({"", before_.root(), after_.root()});
    for (; !pending_.empty(); pending_.pop_front()) compare_types(pending_.front());
    return std::move(changes_.empty() ? alignments_ : changes_);
  }

 private:
  struct Pair {
    std::string path;
    const StateType& was;
    const StateType& is;
  };

  void compare_types(const Pair& pair) {
    const auto& [path, was, is] = pair;
    const bool resized = was.parts.empty() && is.parts.empty() && was.bytes != is.bytes;
    if (family_of(was) == "table" && family_of(is) == "table" && was.parameter != is.parameter) {
      changes_.push_back({path, "changed its primary key or indexes"});
    } else if (was.is_hosted() && is.is_hosted() && was.parameter != is.parameter) {
      changes_.push_back({path, "has other Changes"});
      compare_fields(pair);
    } else if (family_of(was) != family_of(is) || was.parameter != is.parameter || resized) {
      changes_.push_back({path, fmt::format("changed type from {} to {}", before_.name_of(was), after_.name_of(is))});
    } else if (was.kind != is.kind) {
      changes_.push_back({path, fmt::format("changed container format from {} to {}", was.kind, is.kind)});
    } else if (was.enumerators != is.enumerators) {
      compare_enumerators(pair);
    } else if (seen_.emplace(&was, &is).second) {
      if (was.alignment != is.alignment)
        alignments_.push_back({path, fmt::format("changed alignment from {} to {}", was.alignment, is.alignment)});
      else if (was.bytes != is.bytes ||
               !std::ranges::equal(was.parts, is.parts, {}, &StatePart::offset, &StatePart::offset))
        alignments_.push_back({path, "changed the alignment of a field"});
      was.kind == "struct" ? compare_fields(pair) : compare_elements(pair);
    }
  }

  void compare_enumerators(const Pair& pair) {
    for (const auto& [name, value] : pair.was.enumerators) {
      const auto now = pair.is.enumerators.find(name);
      if (now == pair.is.enumerators.end()) {
        changes_.push_back({pair.path, "lost the enumerator " + name});
      } else if (now->second != value) {
        changes_.push_back({pair.path, fmt::format("changed enumerator {} from {} to {}", name, value, now->second)});
      }
    }
    for (const auto& [name, value] : pair.is.enumerators) {
      if (!pair.was.enumerators.contains(name)) changes_.push_back({pair.path, "gained the enumerator " + name});
    }
  }

  void compare_elements(const Pair& pair) {
    const auto& [path, was, is] = pair;
    const bool single = family_of(was) == "optional" || was.kind == "duration" || was.kind == "time_point";
    for (std::size_t i = 0; i < was.parts.size(); ++i) {
      const char* const subscript = i + 1 < was.parts.size() ? "[key]" : "[]";
      pending_.push_back({single ? path : path + subscript, before_.type(was.parts[i]), after_.type(is.parts[i])});
    }
  }

  /// Compares the fields of two structs. A field is reported as moved only if the order of the fields changed, not if
  /// its offset changed because another field was added, removed or resized.
  void compare_fields(const Pair& pair) {
    const std::string prefix = pair.path.empty() ? "" : pair.path + ".";
    std::vector<std::string_view> new_order;
    for (const StatePart& field : pair.is.parts) {
      if (std::ranges::count(pair.was.parts, field.name, &StatePart::name) == 0) {
        changes_.push_back({prefix + field.name, "was added"});
      } else {
        new_order.push_back(field.name);
      }
    }
    auto expected = new_order.begin();
    for (const StatePart& field : pair.was.parts) {
      const auto now = std::ranges::find(pair.is.parts, field.name, &StatePart::name);
      if (now == pair.is.parts.end()) {
        changes_.push_back({prefix + field.name, "was removed"});
        continue;
      }
      if (*expected++ != field.name && field.offset != now->offset)
        changes_.push_back({prefix + field.name, fmt::format("moved from offset {} to {}", field.offset, now->offset)});
      pending_.push_back({prefix + field.name, before_.type(field), after_.type(*now)});
    }
  }

  const StateDescriptor& before_;
  const StateDescriptor& after_;
  std::deque<Pair> pending_;
  std::set<std::pair<const StateType*, const StateType*>> seen_;
  std::vector<StateChange> changes_;
  std::vector<StateChange> alignments_;  // Alignment changes. Reported only if changes_ is empty.
};

}  // namespace

// Merges types with identical layouts, whatever their C++ names, by partition refinement (Moore's DFA minimisation).
StateDescriptor::StateDescriptor(const std::vector<StateType>& types) {
  std::vector<std::uint32_t> groups(types.size());
  for (std::vector<std::uint32_t> previous; groups != previous;) {
    previous = groups;
    types_.clear();
    std::map<std::string, std::uint32_t> known;
    for (std::size_t i = 0; i < types.size(); ++i) {
      StateType merged = types[i];
      for (StatePart& part : merged.parts) part.type = previous[part.type];
      const auto [entry, is_new] = known.emplace(encode_type(merged), static_cast<std::uint32_t>(types_.size()));
      if (is_new) types_.push_back(std::move(merged));
      groups[i] = entry->second;
    }
  }
}

std::string StateDescriptor::encode() const {
  std::string text = fmt::format("{}\n", descriptor_version);
  for (const StateType& entry : types_) text += encode_type(entry) + '\n';
  return text;
}

std::expected<StateDescriptor, std::string> StateDescriptor::decode(std::string_view text) {
  std::string_view rest = text;
  if (take_until(rest, '\n') != descriptor_version)
    return std::unexpected("state descriptor has an unknown version; use the version of lockstep that wrote it");
  StateDescriptor result;
  std::vector<StateType>& types = result.types_;
  while (!rest.empty() && types.size() < max_state_types) types.push_back(decode_type(take_until(rest, '\n')));
  if (types.empty() || result.encode() != text || std::ranges::count(types, 0U, &StateType::bytes) != 0)
    return std::unexpected("state descriptor is malformed");
  for (std::size_t i = 0; i < types.size(); ++i) {
    if (!is_valid_type(types[i], types))
      return std::unexpected(fmt::format("type {} of the state descriptor is invalid", i));
  }
  for (std::size_t i = 0; i < types.size(); ++i) {
    if (contains_itself(types[i], types))
      return std::unexpected(fmt::format("type {} of the state descriptor contains itself", i));
  }
  return result;
}

bool operator==(const StateDescriptor& a, const StateDescriptor& b) {
  return a.types_ == b.types_;
}

std::vector<HostedPart> StateDescriptor::hosted_parts(const StateType& owner) const {
  std::vector<HostedPart> found;
  if (owner.kind != "struct") return found;
  for (const StatePart& field : owner.parts) {
    const std::uint64_t offset = field.offset;
    if (type(field).is_hosted()) {
      found.push_back({field.name, offset + type(field).parts.back().offset});
      continue;
    }
    for (const HostedPart& inner : hosted_parts(type(field)))
      found.push_back({fmt::format("{}.{}", field.name, inner.path), offset + inner.log_offset});
  }
  return found;
}

void StateDescriptor::decode_events_with(EventDecoder decoder) {
  event_decoder_ = std::move(decoder);
}

std::uint64_t StateDescriptor::digest() const {
  const std::string text = encode();
  return xxh3_64(std::as_bytes(std::span(text)));
}

std::string StateDescriptor::name_of(const StateType& entry) const {
  return type_name(types_, entry, 4);
}

DecodedEvent StateDescriptor::decode_event(std::string_view stored) const {
  detail::StoredEvent event;
  std::memcpy(&event, stored.data(), sizeof event);
  const auto message = std::as_bytes(std::span(stored.substr(sizeof event)));
  if (auto decoded = event_decoder_ ? event_decoder_(event.message_type, message) : std::nullopt) return *decoded;
  return {fmt::format("{:08x}", event.message_type), detail::hex_json(stored.substr(sizeof event))};
}

std::vector<StateChange> compare(const StateDescriptor& before, const StateDescriptor& after) {
  return LayoutComparison(before, after).run();
}

std::string StateChange::text() const {
  return fmt::format("state{} {}", path.empty() ? "" : " field " + path, what);
}

std::string detail::StateTable::name_of(std::uint32_t index) const {
  return type_name(types_, types_[index], 4);
}

std::pair<std::uint32_t, bool> detail::StateTable::find_or_add(const char* identity, std::string_view kind,
                                                               std::uint32_t bytes, std::uint32_t alignment) {
  const auto index = static_cast<std::uint32_t>(std::ranges::find(identities_, identity) - identities_.begin());
  if (index < identities_.size()) return {index, false};
  identities_.push_back(identity);
  types_.push_back({std::string(kind), bytes, alignment});
  code_.emplace_back();
  return {index, true};
}

void detail::StateTable::add_part(std::uint32_t owner, std::string_view name, std::size_t offset, std::uint32_t type) {
  types_[owner].parts.push_back({std::string(name), static_cast<std::uint32_t>(offset), type});
}

}  // namespace lockstep
