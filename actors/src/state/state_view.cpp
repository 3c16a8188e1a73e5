// SPDX-License-Identifier: Apache-2.0
#include "lockstep/state_view.hpp"

#include <fmt/format.h>

#include <algorithm>

#include "actors/src/state/sequence_alignment.hpp"
#include "actors/src/state/state_reader.hpp"
#include "actors/src/state/state_text.hpp"
#include "base/json_writer.hpp"
#include "lockstep/detail/actor_header.hpp"
#include "lockstep/detail/digest.hpp"

namespace lockstep {
namespace {

using detail::StateReader;
using detail::StateWalk;
using StateKind = StateReader::Kind;

[[noreturn]] void throw_wrong_type(const StateView& view, const char* expected) {
  throw StateError(
      fmt::format("expected {}, but the value has type {}", expected, view.descriptor().name_of(view.type())));
}

std::optional<StateEntry> take_field(const StateView& view, const StateReader& reader, std::string_view& path) {
  if (reader.kind() != StateKind::structure) throw_wrong_type(view, "a struct");
  if (path.starts_with('.')) path.remove_prefix(1);
  const std::string_view name = path.substr(0, path.find_first_of(".["));
  path.remove_prefix(name.size());
  for (std::uint64_t i = 0; i < reader.type().parts.size(); ++i) {
    if (reader.type().parts[i].name == name) return reader.at(i);
  }
  std::string names;
  for (const StatePart& field : reader.type().shown_parts()) names += (names.empty() ? "" : ", ") + field.name;
  throw StateError(fmt::format("no field is named '{}'; the fields are: {}", name, names));
}

std::optional<StateEntry> select_element(const StateView& view, const StateReader& reader,
                                         const detail::FieldSelector& selector) {
  const StatePart& field = *selector.field;
  const bool is_string = view.descriptor().type(field).is_string();
  const std::uint64_t stride = view.descriptor().type(reader.type().parts[0]).bytes;
  const std::string_view elements = reader.element_bytes();
  for (std::uint64_t i = 0; i * stride < elements.size(); ++i) {
    const std::string_view value = is_string ? reader.at(i)->value[field.name].as<std::string_view>()
                                             : elements.substr(i * stride + field.offset, selector.value.size());
    if (value == selector.value) return reader.at(i);
  }
  return std::nullopt;
}

std::optional<StateEntry> take_element(const StateView& view, const StateReader& reader, std::string_view& path) {
  if (reader.is_scalar() || reader.kind() == StateKind::structure) throw_wrong_type(view, "a container");
  if (reader.is_saved_vector()) {
    const StateType& element = view.descriptor().type(reader.type().parts[0]);
    if (const auto selector = detail::take_selector(view.descriptor(), element, path))
      return select_element(view, reader, *selector);
  }
  const StateType index{"uint", 8, 8};
  const StateType& subscript = reader.is_map() ? view.descriptor().type(reader.type().parts[0]) : index;
  detail::take_token(path, "[");
  const std::string key = detail::take_key(view.descriptor(), subscript, path);
  detail::take_token(path, "]");
  return reader.is_map() ? reader.find(key) : reader.at(static_cast<std::uint64_t>(detail::load_integer(index, key)));
}

/// Removes one field name or subscript from `path` and returns the entry that it selects.
std::optional<StateEntry> take_step(const StateView& view, std::string_view& path) {
  StateWalk walk;
  const StateReader reader(view, walk);
  if (reader.kind() == StateKind::optional) return reader.at(0);
  return path.starts_with('[') ? take_element(view, reader, path) : take_field(view, reader, path);
}

std::string text_of(const StateView& view, std::uint64_t limit, StateWalk& walk) {
  const StateReader reader(view, walk);
  if (reader.kind() == StateKind::event) {
    const DecodedEvent event = view.descriptor().decode_event(reader.bytes());
    return event.type + ' ' + event.json;
  }
  if (reader.is_scalar()) {
    const auto time = detail::time_value_text(view.descriptor(), view.type(), reader.bytes());
    return time ? *time : detail::scalar_text(reader.type(), reader.bytes());
  }
  if (reader.kind() == StateKind::optional)
    return reader.size() == 0 ? "none" : text_of(reader.at(0)->value, limit, walk);
  if (reader.kind() == StateKind::stream && limit != StateView::all && reader.size() != 0)
    return fmt::format("{{events {} to {}}}", reader.stream().dropped + 1, reader.stream().last);
  const bool is_struct = reader.kind() == StateKind::structure;
  const bool is_numbered = reader.kind() == StateKind::pool || reader.kind() == StateKind::stream;
  std::string text;
  constexpr std::uint64_t max_sorted_entries = 10'000;
  const std::uint64_t count = is_struct ? StateView::all : limit;
  const bool is_sample = reader.size() > std::max(count, max_sorted_entries);
  for (const StateEntry& entry : is_sample ? reader.stored_entries(0, count) : reader.entries(0, count)) {
    if (!text.empty()) text += ", ";
    if (is_struct) text += fmt::format("{}: ", entry.name);
    if (is_numbered) text += fmt::format("{}: ", *entry.index);
    if (entry.key) text += text_of(*entry.key, StateView::all, walk) + (reader.is_set() ? "" : ": ");
    if (!reader.is_set()) text += text_of(entry.value, limit, walk);
  }
  if (!is_struct && reader.size() > limit)
    text += fmt::format("{}{} more", limit == 0 ? "" : ", ", reader.size() - limit);
  return is_struct || is_numbered || reader.is_map() ? fmt::format("{{{}}}", text) : fmt::format("[{}]", text);
}

struct JsonWalk : StateWalk {
  StateView::Times times;
};

void write_json(JsonWriter& json, const StateView& view, JsonWalk& walk);

/// Writes an element of a container. It is wrapped in an object if it has a key or a number.
void write_element(JsonWriter& json, const StateReader& container, const StateEntry& entry, JsonWalk& walk) {
  if (container.is_set()) return write_json(json, *entry.key, walk);
  const StateKind kind = container.kind();
  if (!entry.key && kind != StateKind::pool && kind != StateKind::stream) return write_json(json, entry.value, walk);
  json.begin_object();
  if (entry.key) {
    write_json(json.key("key"), *entry.key, walk);
  } else if (kind == StateKind::pool) {
    json.key("index").integer(*entry.index);
    json.key("generation").integer(entry.generation);
  } else {
    json.key("number").integer(*entry.index);
  }
  write_json(json.key("value"), entry.value, walk);
  json.end_object();
}

void write_json(JsonWriter& json, const StateView& view, JsonWalk& walk) {
  const StateReader reader(view, walk);
  if (reader.kind() == StateKind::event) {
    const DecodedEvent event = view.descriptor().decode_event(reader.bytes());
    json.begin_object();
    json.key("type").string(event.type);
    json.key("fields").verbatim(event.json);
    json.end_object();
  } else if (reader.is_scalar()) {
    const auto time = detail::time_value_text(view.descriptor(), view.type(), reader.bytes());
    if (time && walk.times == StateView::Times::as_text) return json.string(*time);
    json.verbatim(detail::scalar_json(reader.type(), reader.bytes()));
  } else if (reader.kind() == StateKind::optional) {
    if (reader.size() == 0) return json.verbatim("null");
    write_json(json, reader.at(0)->value, walk);
  } else if (reader.kind() == StateKind::structure) {
    json.begin_object();
    for (const StateEntry& field : reader.entries(0, StateView::all))
      write_json(json.key(field.name), field.value, walk);
    json.end_object();
  } else {
    json.begin_array();
    for (const StateEntry& entry : reader.entries(0, StateView::all)) write_element(json, reader, entry, walk);
    json.end_array();
  }
}

/// Finds the field or element that contains a given byte of an actor's memory.
class StateLocator {
 public:
  explicit StateLocator(std::uint64_t offset) : walk_{.target = offset} {}

  std::optional<StateLocation> run(const StateView& root) {
    if (!search(root)) return std::nullopt;
    StateLocation location{"", in_value_};
    for (; !trail_.empty(); trail_.pop_back()) location.path = trail_.back().path(location.path);
    return location;
  }

 private:
  bool search(const StateView& view) {
    const bool parent_met_target = std::exchange(walk_.met_target, false);
    const StateReader reader(view, walk_);
    reader.for_each([&](const StateEntry& entry) {
      const bool in_key = entry.key && !reader.type().has_keys_in_rows() && search(*entry.key);
      if (!in_key && !search(entry.value)) return true;
      // If the byte is inside a map key, end the path at the map entry, because paths cannot name the fields of a key.
      if (in_key) trail_.clear();
      trail_.push_back(entry);
      return false;
    });
    if (trail_.empty() && view.type().is_hosted() && search(view[StateType::change_log_field])) {
      trail_.clear();
      walk_.met_target = true;  // The log counts as the object's bookkeeping data.
    }
    const bool in_block = std::exchange(walk_.met_target, parent_met_target);
    if (!trail_.empty()) return true;
    in_value_ = !in_block || reader.is_scalar();
    return in_block || walk_.target - view.offset() < view.type().bytes;
  }

  StateWalk walk_;
  std::vector<StateEntry> trail_;  // The entries that lead to the byte, innermost first.
  bool in_value_ = true;
};

/// Returns true if a value of `type` owns no blocks.
bool is_flat_type(const StateDescriptor& descriptor, const StateType& declared) {
  const StateType& type = detail::stored_type(descriptor, declared);
  const StateKind kind = StateReader::kind_of(type);
  if (kind == StateKind::number || type.is_fixed_string()) return true;
  return (kind == StateKind::structure || kind == StateKind::array || kind == StateKind::optional) &&
         std::ranges::all_of(type.parts,
                             [&](const StatePart& part) { return is_flat_type(descriptor, descriptor.type(part)); });
}

std::uint64_t hash_of_chars(std::string_view text) {
  return xxh3_64(std::as_bytes(std::span(text)));
}

std::vector<std::uint64_t> element_hashes(const StateDescriptor& descriptor, const StateReader& vector) {
  const StateType& element = descriptor.type(vector.type().parts[0]);
  const bool is_flat = is_flat_type(descriptor, element);
  const std::string_view bytes = vector.element_bytes();
  std::vector<std::uint64_t> hashes(vector.size());
  StateWalk walk;
  for (std::size_t i = 0; i < hashes.size(); ++i)
    hashes[i] = is_flat ? hash_of_chars(bytes.substr(i * element.bytes, element.bytes))
                        : hash_of_chars(text_of(vector.at(i)->value, StateView::all, walk));
  return hashes;
}

/// Hashes the first field of each element in a range, which is often an ID. An element without fields is hashed whole.
std::vector<std::uint64_t> identity_hashes(const StateReader& vector, std::size_t first, std::size_t count) {
  std::vector<std::uint64_t> hashes;
  for (const StateEntry& entry : vector.entries(first, count)) {
    const StateType& type = entry.value.type();
    const bool has_fields = type.kind == "struct" && !type.parts.empty();
    hashes.push_back(hash_of_chars((has_fields ? entry.value[type.parts[0].name] : entry.value).text()));
  }
  return hashes;
}

class StateComparison {
 public:
  explicit StateComparison(std::uint64_t limit) : limit_(limit) {}

  std::vector<StateDifference> run(const StateView& left, const StateView& right) && {
    if (limit_ != 0) compare_values(left, right);
    return std::move(differences_);
  }

 private:
  static std::vector<StateEntry> sorted_entries(const StateReader& reader) {
    std::vector<StateEntry> entries = reader.entries(0, StateView::all);
    if (!std::ranges::is_sorted(entries, StateReader::precedes)) std::ranges::sort(entries, StateReader::precedes);
    return entries;
  }

  void compare_values(const StateView& left, const StateView& right) {
    const StateReader left_reader(left, left_walk_);
    const StateReader right_reader(right, right_walk_);
    if (left_reader.is_saved_vector()) return align(left.descriptor(), left_reader, right_reader);
    if (!left_reader.is_scalar()) return merge(sorted_entries(left_reader), sorted_entries(right_reader));
    if (left_reader.bytes() != right_reader.bytes()) report(left, right);
  }

  /// Skips equal elements. Among the others, compares those with an equal first field, and runs of equal length.
  void align(const StateDescriptor& descriptor, const StateReader& left, const StateReader& right) {
    for (const detail::Hunk& hunk :
         detail::align_sequences(element_hashes(descriptor, left), element_hashes(descriptor, right))) {
      if (differences_.size() >= limit_) return;
      std::size_t i = hunk.left;
      std::size_t j = hunk.right;
      for (const detail::Hunk& part :
           detail::align_sequences(identity_hashes(left, i, hunk.removed), identity_hashes(right, j, hunk.added))) {
        if (part.removed == part.added) continue;
        while (i < hunk.left + part.left) compare_elements(left.at(i++), right.at(j++));
        for (std::size_t n = 0; n < part.removed; ++n) compare_elements(left.at(i++), std::nullopt);
        for (std::size_t n = 0; n < part.added; ++n) compare_elements(std::nullopt, right.at(j++));
      }
      while (i < hunk.left + hunk.removed) compare_elements(left.at(i++), right.at(j++));
    }
  }

  void compare_elements(const std::optional<StateEntry>& left, const std::optional<StateEntry>& right) {
    if (differences_.size() >= limit_) return;
    const auto value_of = [](const StateEntry& entry) { return entry.value; };
    trail_.push_back(right ? &*right : &*left);
    left&& right ? compare_values(left->value, right->value)
                 : report(left.transform(value_of), right.transform(value_of));
    trail_.pop_back();
  }

  void merge(const std::vector<StateEntry>& lefts, const std::vector<StateEntry>& rights) {
    auto left = lefts.begin();
    auto right = rights.begin();
    while ((left != lefts.end() || right != rights.end()) && differences_.size() < limit_) {
      const bool only_left = right == rights.end() || (left != lefts.end() && StateReader::precedes(*left, *right));
      trail_.push_back(only_left ? &*left : &*right);
      if (only_left) {
        report(left++->value, std::nullopt);
      } else if (left == lefts.end() || StateReader::precedes(*right, *left)) {
        report(std::nullopt, right++->value);
      } else {
        compare_values(left++->value, right++->value);
      }
      trail_.pop_back();
    }
  }

  void report(const std::optional<StateView>& left, const std::optional<StateView>& right) {
    std::string path;
    for (const StateEntry* entry : trail_) path = entry->path(path);
    differences_.push_back({std::move(path), left, right});
  }

  std::uint64_t limit_;
  StateWalk left_walk_;
  StateWalk right_walk_;
  std::vector<const StateEntry*> trail_;  // The entries that lead to the current value, outermost first.
  std::vector<StateDifference> differences_;
};

}  // namespace

StateView::StateView(const StateDescriptor& descriptor, std::span<const std::byte> image)
    : StateView(descriptor, image, sizeof(ArenaHeader) + sizeof(ActorHeader)) {}

StateView::StateView(const StateDescriptor& descriptor, std::span<const std::byte> image, std::uint64_t offset)
    : descriptor_(&descriptor), image_(image), type_(&descriptor.root()), offset_(offset) {
  if (image.size() < offset_ + type_->bytes)
    throw StateError(fmt::format("the actor's memory ({} bytes) is smaller than its struct", image.size()));
}

std::optional<StateView> StateView::find(std::string_view path) const {
  try {
    StateView view = *this;
    for (std::string_view rest = path; !rest.empty();) {
      const std::optional<StateEntry> entry = take_step(view, rest);
      if (!entry) return std::nullopt;
      view = entry->value;
    }
    return view;
  } catch (const StateError& error) {
    throw StateError(fmt::format("{}: {}", path, error.what()));
  }
}

StateView StateView::operator[](std::string_view path) const {
  // Fast path for a plain field name, which avoids the path parser. A migrate() hook may read millions of fields.
  for (const StatePart& field : type_->parts) {
    if (field.name != path || path.empty()) continue;
    StateView child = *this;
    child.type_ = &descriptor_->type(field);
    child.offset_ += field.offset;
    child.is_saved_ |= type_->is_hosted();
    return child;
  }
  const std::optional<StateView> view = find(path);
  if (!view) throw StateError(fmt::format("{}: no such element", path));
  return *view;
}

std::uint64_t StateView::size() const {
  StateWalk walk;
  return StateReader(*this, walk).size();
}

std::vector<StateEntry> StateView::entries(std::uint64_t first, std::uint64_t limit) const {
  StateWalk walk;
  return StateReader(*this, walk).entries(first, limit);
}

std::string StateView::text(std::uint64_t limit) const {
  StateWalk walk;
  return text_of(*this, limit, walk);
}

std::string StateView::json(Times times) const {
  JsonWalk walk{{}, times};
  std::string text;
  JsonWriter json(text, spaced_json);
  write_json(json, *this, walk);
  return text;
}

std::optional<StateLocation> StateView::locate(std::uint64_t image_offset) const {
  return StateLocator(image_offset).run(*this);
}

std::string_view StateView::enumerator() const {
  const auto stored = static_cast<std::int64_t>(integer(INT64_MIN, UINT64_MAX));
  for (const auto& [name, value] : type_->enumerators) {
    if (value == stored) return name;
  }
  return {};
}

std::string_view StateView::string() const {
  StateWalk walk;
  const StateReader reader(*this, walk);
  if (reader.kind() != StateKind::string) throw_wrong_type(*this, "a string");
  return reader.bytes();
}

double StateView::real() const {
  StateWalk walk;
  const StateReader reader(*this, walk);
  if (reader.type().kind != "float") throw_wrong_type(*this, "a floating-point number");
  return detail::load_real(reader.bytes());
}

Int128 StateView::wide_integer(bool is_signed) const {
  StateWalk walk;
  const StateReader reader(*this, walk);
  if (!detail::is_integer(reader.type())) throw_wrong_type(*this, "an integer");
  const Int128 bits = detail::load_integer(reader.type(), reader.bytes());
  if (bits < 0 && is_signed == (reader.type().kind == "uint"))
    throw StateError(fmt::format("{} is outside the range of the requested type", text()));
  return bits;
}

Int128 StateView::integer(Int128 min, Int128 max) const {
  // Fast path for a plain integer, which avoids creating a StateReader. A migrate() hook may read millions of them.
  using namespace std::string_view_literals;
  if ((type_->kind == "int"sv || type_->kind == "uint"sv) && type_->bytes <= 8 &&
      offset_ + type_->bytes <= image_.size()) {
    const auto value = detail::load_integer(*type_, {reinterpret_cast<const char*>(&image_[offset_]), type_->bytes});
    if (value >= min && value <= max) return value;
  }
  StateWalk walk;
  const StateReader reader(*this, walk);
  if (!detail::is_integer(reader.type())) throw_wrong_type(*this, "an integer");
  const Int128 value = detail::load_integer(reader.type(), reader.bytes());
  if (value < min || value > max || (value < 0 && reader.type().kind == "uint"))
    throw StateError(fmt::format("{} is outside the requested range of {} to {}", text(), min, max));
  return value;
}

std::string StateEntry::path(const std::string& parent) const {
  if (key) return fmt::format("{}[{}]", parent, key->text());
  if (index) return fmt::format("{}[{}]", parent, *index);
  return fmt::format("{}{}{}", parent, parent.empty() || name.empty() ? "" : ".", name);
}

std::string StateDifference::text() const {
  constexpr std::uint64_t elements = 8;
  return fmt::format("{}: {} != {}", path, left ? left->text(elements) : "none",
                     right ? right->text(elements) : "none");
}

std::vector<StateDifference> diff(const StateView& left, const StateView& right, std::uint64_t limit) {
  if (left.descriptor() != right.descriptor() || left.type() != right.type())
    throw StateError("cannot compare values that have different types or state descriptors");
  return StateComparison(limit).run(left, right);
}

}  // namespace lockstep
