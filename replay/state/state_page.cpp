// SPDX-License-Identifier: Apache-2.0
#include "replay/state/state_page.hpp"

#include <fmt/format.h>

#include <algorithm>

#include "base/decimal.hpp"
#include "base/json_text.hpp"
#include "replay/state/state_names.hpp"

namespace lockstep {
namespace {

class StatePageReader {
 public:
  StatePageReader(StateSource& source, const Paging& paging) : source_(source), paging_(paging) {}

  Result<StatePage> read(const std::string& path) && {
    const auto selection = LOCKSTEP_TRY(StateSelection::parse(source_.manifest(), path));
    page_ = {.path = path, .offset = paging_.offset};
    try {
      LOCKSTEP_TRY(selection.key ? read_value({*selection.type, 0, *selection.key}, selection.field)
                                 : list_actors(selection));
    } catch (const StateError& error) {
      return fail(ErrorCode::corrupt, fmt::format("cannot read the state of {}: {}", name_, error.what()));
    }
    if (page_.offset != 0 && page_.offset >= page_.total)
      return fail(ErrorCode::usage,
                  fmt::format("offset {} is past the end of the list, whose length is {}", page_.offset, page_.total));
    page_.origin = LOCKSTEP_TRY(source_.finish());
    return std::move(page_);
  }

 private:
  /// Counts one more entry, and returns whether it falls within the requested offset and limit.
  bool count_entry() { return page_.total++ >= paging_.offset && page_.entries.size() < paging_.limit; }

  Result<void> list_actors(const StateSelection& selection) {
    std::map<std::uint32_t, std::uint64_t> counts;
    for (const Address& actor : source_.actors()) {
      if (!selection.contains(actor)) continue;
      ++counts[actor.type];
      if (!count_entry()) continue;
      name_ = actor_name(source_.manifest(), actor);
      const auto image = LOCKSTEP_TRY(source_.image(actor));
      page_.entries.push_back({name_, name_, StateValue::of({actor_descriptor(source_.manifest(), actor), image})});
    }
    for (const auto& [name, descriptor] : source_.manifest().states())
      if (selection.contains({.type = name_id(name)})) page_.actor_counts[name] = counts[name_id(name)];
    return {};
  }

  Result<void> read_value(const Address& actor, const std::string& field) {
    name_ = actor_name(source_.manifest(), actor);
    const auto image = LOCKSTEP_TRY(source_.image(actor));
    if (image.empty()) return missing(name_, other_actors(actor.type));
    const StateView root(actor_descriptor(source_.manifest(), actor), image);
    std::optional<StateView> view = root.find(field);
    if (!view) return missing(page_.path, nearest_parent(root, field));
    while (view->type().kind.starts_with("optional") && view->size() != 0) view = view->entries().front().value;
    page_.value = StateValue::of(*view);
    page_.total = view->size();
    for (const StateEntry& entry : view->entries(paging_.offset, paging_.limit))
      page_.entries.push_back({entry.path(), entry.path(page_.path), StateValue::of(entry.value)});
    if (!field.empty()) return {};
    for (const StoredTimer& timer : stored_timers(image))
      if (count_entry()) page_.entries.push_back({timer.name(), "", timer.describe(source_)});
    if (const auto calls = open_calls(image); calls && count_entry())
      page_.entries.push_back({"open calls", "", *calls});
    return {};
  }

  std::unexpected<Error> missing(const std::string& path, const std::string& available) const {
    return fail(ErrorCode::usage,
                fmt::format("{} does not exist at {}; {}", path, source_.position().text(), available));
  }

  std::string other_actors(std::uint32_t type) {
    const std::vector<Address> all = source_.actors();
    const auto [first, end] = std::equal_range(all.begin(), all.end(), Address{.type = type},
                                               [](const Address& a, const Address& b) { return a.type < b.type; });
    if (first == end) return "no actor of that type exists";
    return fmt::format("that type has {}, with keys from {} to {}",
                       pluralize(static_cast<std::uint64_t>(end - first), "actor"), first->key, std::prev(end)->key);
  }

  /// Describes the innermost value on the path `field` that exists.
  std::string nearest_parent(const StateView& root, std::string field) const {
    for (;;) {
      const std::size_t step = field.find_last_of(".[");
      field.resize(step == std::string::npos ? 0 : step);
      const std::string path = join_state_path(name_, field);
      // Keep shortening the path if it is invalid, which happens when it was cut inside a map key.
      if (!field.empty() && !parse_actor_path(source_.manifest(), path)) continue;
      if (const auto parent = root.find(field)) return fmt::format("{} is {}", path, StateValue::of(*parent).text);
    }
  }

  StateSource& source_;
  Paging paging_;
  StatePage page_;
  std::string name_;  // The actor that is being read.
};

}  // namespace

std::string StatePage::json() const {
  std::string list;
  for (const Entry& entry : entries)
    list += fmt::format(R"({}{{"name":{},"path":{},{}}})", list.empty() ? "" : ",", json_text(entry.name),
                        entry.path.empty() ? "null" : json_text(entry.path), entry.value.json_members());
  return fmt::format(
      R"({{"schema":"lockstep.state.show/1","source":{},"path":{},{},"offset":{},"total":{},"entries":[{}]}})",
      origin.json(), json_text(path), value ? value->json_members() : R"("actor_counts":)" + json_text(actor_counts),
      offset, total, list);
}

Result<StatePage> show_state(StateSource& source, const std::string& path, const Paging& paging) {
  return StatePageReader(source, paging).read(path);
}

}  // namespace lockstep
