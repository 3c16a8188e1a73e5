// SPDX-License-Identifier: Apache-2.0
#include "test_kit/explore/state_rows.hpp"

#include <algorithm>
#include <bit>

#include "actors/src/state/state_reader.hpp"
#include "actors/src/state/state_text.hpp"
#include "base/json_text.hpp"
#include "lockstep/detail/actor_header.hpp"
#include "lockstep/detail/digest.hpp"
#include "test_kit/explore/random.hpp"
#include "test_kit/explore/scenario.hpp"

namespace lockstep::explore {

NamedValue::NamedValue(std::string its_name, nlohmann::json its_value, bool is_a_key)
    : name(std::move(its_name)), id(name_id(name)), is_key(is_a_key), value(std::move(its_value)) {}

std::string field_for(const ActorType& type) {
  const std::string_view name = type.name;
  std::string field(name.substr(name.rfind('.') + 1));
  for (char& c : field) c = static_cast<char>(c >= 'A' && c <= 'Z' ? c - 'A' + 'a' : c);
  return field;
}

NamedValue key_of(const ActorType& type, const Address& actor) {
  return {field_for(type),
          actor.string_key.empty() ? nlohmann::json(actor.key) : nlohmann::json(actor.string_key.view()), true};
}

/// One pass over the rows of an actor.
class StateRows::Scan {
 public:
  Scan(std::vector<Row>& rows, std::uint64_t actor, const Observation& observation, FeatureLog& features,
       Change& change)
      : rows_(rows), actor_(actor), observation_(observation), features_(features), change_(change) {}

  void run() {
    const StateEntry root{StateView(observation_.descriptor, observation_.image)};
    const Precedent parent{.actor = observation_.actor,
                           .kind = observation_.actor.type,
                           .values = {key_of(observation_.type, observation_.actor)}};
    visit_row(root, "", parent, actor_);
  }

 private:
  using Reader = detail::StateReader;

  [[nodiscard]] std::uint64_t content_of(const StateView& view) const {
    return xxh3_64(observation_.image.subspan(view.offset(), view.type().bytes), 0);
  }

  /// Calls visit(name, view, reader) for each scalar and container in a value, but not for the containers' elements.
  template <class Visit>
  static void for_each_field(const StateView& view, std::string_view name, const Visit& visit) {
    detail::StateWalk walk;
    const Reader reader(view, walk);
    if (reader.kind() == Reader::Kind::stream) return;
    if (reader.kind() != Reader::Kind::structure && reader.kind() != Reader::Kind::optional)
      return visit(name, view, reader);
    reader.for_each([&](const StateEntry& field) {
      for_each_field(field.value, field.name.empty() ? name : field.name, visit);
      return true;
    });
  }

  void visit_row(const StateEntry& entry, std::string_view container, const Precedent& parent,
                 std::uint64_t parent_id) {
    --rows_left_;
    const std::uint64_t id =
        hash_of({parent_id, name_id(container), entry.key ? content_of(*entry.key) : entry.index.value_or(0)});
    const std::uint64_t content = content_of(entry.value);
    auto row = std::ranges::find(rows_, id, &Row::id);
    if (row == rows_.end()) row = rows_.insert(row, {.id = id, .actor = actor_});
    if (row->precedent == nullptr || row->content != content) {
      row = std::rotate(row, row + 1, rows_.end());
      row->content = content;
      read_row(*row, entry, container, parent);
      extend_history(*row);
      change_.rows.push_back(row->precedent);
    }
    row->is_current = true;
    if (!row->has_containers) return;
    const std::shared_ptr<const Precedent> precedent = row->precedent;
    for_each_field(entry.value, container, [&](std::string_view name, const StateView&, const Reader& reader) {
      if (!reader.is_scalar()) visit_container(reader, name, *precedent, id);
    });
  }

  /// Prefers the last elements of a large container, which tend to be the newest. The first ones of an array are used
  /// most.
  void visit_container(const Reader& reader, std::string_view name, const Precedent& parent, std::uint64_t parent_id) {
    constexpr std::uint64_t max_elements = 32, max_skipped = 10'000;
    std::uint64_t left = std::min(reader.size(), max_elements);
    std::uint64_t skipped = reader.kind() == Reader::Kind::array ? 0 : std::min(reader.size() - left, max_skipped);
    if (observation_.handler == 0) skipped = observation_.sample % (skipped + 1);
    const auto visit = [&](const StateEntry& element) {
      if (left == 0 || rows_left_ == 0) return false;
      --left;
      visit_row(element, name, parent, parent_id);
      return true;
    };
    reader.for_each(visit, skipped);
    // The bytes of the actor have changed, perhaps in an element that was left out.
    change_.has_changed |= reader.size() > max_elements || left != 0;
  }

  void read_row(Row& row, const StateEntry& entry, std::string_view container, const Precedent& parent) {
    const std::uint64_t kind = hash_of({parent.kind, name_id(container)});
    Precedent read{parent.actor, kind, hash_of({kind, observation_.handler})};
    read.values.reserve(4 + entry.value.type().parts.size());
    std::ranges::copy_if(parent.values, std::back_inserter(read.values), &NamedValue::is_key);
    const std::string key_name = std::string(container) + "_id";
    if (entry.index) read.values.emplace_back(key_name, *entry.index, true);
    if (entry.key) {
      for_each_field(*entry.key, key_name, [&](std::string_view name, const StateView& view, const Reader& reader) {
        if (reader.is_scalar()) read.values.emplace_back(std::string(name), json_of(view, reader), true);
      });
    }
    for_each_field(entry.value, container, [&](std::string_view name, const StateView& view, const Reader& reader) {
      read.stage = hash_of({read.stage, classify(hash_of({kind, name_id(name)}), view, reader)});
      if (!reader.is_scalar()) {
        row.has_containers = true;
      } else if (reader.type().kind != std::string_view("bool")) {
        read.values.emplace_back(std::string(name), json_of(view, reader));
      }
    });
    features_.add(Feature::Kind::stage, read.stage);
    features_.add(Feature::Kind::success, hash_of({observation_.handler, kind}));
    if (row.precedent != nullptr) note_increments(row.precedent->values, read.values);
    row.precedent = std::make_shared<const Precedent>(std::move(read));
  }

  void note_increments(const std::vector<NamedValue>& before, const std::vector<NamedValue>& after) {
    for (std::size_t i = 0; i < std::min(before.size(), after.size()); ++i) {
      const Int128 old = number_in(before[i].value).value_or(0);
      const Int128 now = number_in(after[i].value).value_or(0);
      if (old != 0 && now > old) change_.increments.push_back(now - old);
    }
  }

  /// Returns what a field contributes to the stage of its row, and adds the feature of its magnitude.
  std::uint64_t classify(std::uint64_t field, const StateView& view, const Reader& reader) {
    if (reader.kind() == Reader::Kind::string) return reader.bytes().empty() ? 0 : 1;
    if (reader.is_scalar() && !detail::is_integer(reader.type())) return 0;
    const Int128 number = reader.is_scalar() ? detail::load_integer(reader.type(), reader.bytes()) : reader.size();
    if (!view.type().enumerators.empty()) return static_cast<std::uint64_t>(number);
    const std::uint64_t sign = number < 0 ? 2 : number > 0 ? 1 : 0;
    const auto size = static_cast<std::uint64_t>(std::min<Int128>(number < 0 ? ~number : number, UINT64_MAX));
    const auto bits = static_cast<std::uint64_t>(std::bit_width(size));
    features_.add(Feature::Kind::magnitude, hash_of({field, sign, bits <= 4 ? bits : bits | 7U}));
    features_.add(Feature::Kind::magnitude, hash_of({field, observation_.handler, bits / 26}));
    return sign;
  }

  static nlohmann::json json_of(const StateView& view, const Reader& reader) {
    constexpr std::size_t max_string_bytes = 300;
    const StateType& type = reader.type();
    if (const auto text = detail::text_in(type, reader.bytes())) return text->substr(0, max_string_bytes);
    if (!detail::is_integer(type) || detail::has_time_text(view.descriptor(), view.type()))
      return parse_json(view.json());
    if (type.kind == std::string_view("fixed")) return view.text();
    const Int128 number = std::clamp<Int128>(detail::load_integer(type, reader.bytes()), INT64_MIN, UINT64_MAX);
    if (number < 0) return static_cast<std::int64_t>(number);
    return static_cast<std::uint64_t>(number);
  }

  /// A handler that returns to a row is a feature of its own, so a second flow on the same row counts as progress.
  void extend_history(Row& row) {
    const std::uint64_t handler = observation_.handler;
    const std::uint64_t bit = std::uint64_t{1} << handler % 64;
    features_.add(Feature::Kind::history,
                  hash_of({row.precedent->kind, handler, row.handlers[0], row.handlers[1], row.past_handlers & bit}));
    row.past_handlers |= bit;
    if (row.handlers[0] != handler) row.handlers[1] = std::exchange(row.handlers[0], handler);
  }

  std::vector<Row>& rows_;
  std::uint64_t actor_;
  const Observation& observation_;
  FeatureLog& features_;
  Change& change_;
  std::size_t rows_left_ = 200;
};

StateRows::Change StateRows::update(const Observation& observation, FeatureLog& features) {
  constexpr std::size_t max_rows = 1000;
  const std::uint64_t actor = hash_of({observation.actor.type, observation.actor.key});
  if (observation.image.size() > max_image_bytes && observation.handler != 0) return {.has_changed = true};
  const bool is_new = !contents_.contains(actor);
  if (observation.handler != 0) {
    constexpr std::size_t header_bytes = sizeof(ArenaHeader) + sizeof(ActorHeader);
    const std::uint64_t content =
        xxh3_64(observation.image.subspan(std::min(header_bytes, observation.image.size())), 0);
    const std::uint64_t old_content = std::exchange(contents_[actor], content);
    if (content == old_content) return {};
  }

  Change change;
  for (Row& row : rows_) row.is_current = row.actor != actor;
  try {
    if (!observation.image.empty()) Scan(rows_, actor, observation, features, change).run();
  } catch (const StateError&) {
    change.has_changed = true;  // A handler has corrupted its actor. The checks of determinism report such writes.
  }
  for (const Row& row : rows_)
    if (!row.is_current && row.precedent != nullptr) change.rows.push_back(row.precedent);
  std::erase_if(rows_, [](const Row& row) { return !row.is_current; });
  if (rows_.size() > max_rows) rows_.erase(rows_.begin(), rows_.end() - max_rows);
  change.has_changed |= !change.rows.empty();
  if (is_new && is_initial_state(observation)) change.has_changed = false;
  return change;
}

/// If two different handlers leave new actors in the same state, neither has probably changed it.
bool StateRows::is_initial_state(const Observation& observation) {
  if (observation.image.empty()) return false;
  const StateView root(observation.descriptor, observation.image);
  const std::uint64_t content =
      xxh3_64(observation.image.subspan(root.offset(), root.type().bytes), observation.actor.type);
  std::uint64_t& creator = creators_.try_emplace(content, observation.handler).first->second;
  if (creator != observation.handler) creator = 0;
  return creator == 0;
}

}  // namespace lockstep::explore
