// SPDX-License-Identifier: Apache-2.0
#include "replay/state/state_diff.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <array>
#include <cstring>
#include <iterator>
#include <map>

#include "base/json_text.hpp"
#include "replay/state/state_names.hpp"

namespace lockstep {
namespace {

class StateDiffer {
 public:
  StateDiffer(StateSource& left, StateSource& right, const Paging& paging)
      : left_(left),
        right_(right),
        paging_(paging),
        is_same_position_(left.position() == right.position() && left.hashes().chain == right.hashes().chain) {}

  Result<StateDiff> run(const std::string& path) && {
    const auto selection = LOCKSTEP_TRY(StateSelection::parse(left_.manifest(), path));
    LOCKSTEP_TRY(require_equal_layouts(selection));
    std::vector<Address> actors;
    const std::vector<Address> left_actors = left_.actors();
    const std::vector<Address> right_actors = right_.actors();
    std::ranges::set_union(left_actors, right_actors, std::back_inserter(actors));
    for (const Address& actor : actors)
      if (selection.contains(actor) && !diff_.has_more) LOCKSTEP_TRY(compare_actor(actor, selection.field));
    if (selection.key && !path_exists_)
      return fail(ErrorCode::usage, fmt::format("{} exists in neither state; `state show` lists what exists", path));
    if (is_same_position_ && !selection.type && found_ == 0) {
      compare_hashes("state hash (sessions, undelivered messages or the order of actors)", left_.hashes().root,
                     right_.hashes().root);
      compare_hashes("effects hash (past replies and messages)", left_.hashes().effects, right_.hashes().effects);
    }
    return finish();
  }

 private:
  using Image = std::span<const std::byte>;

  /// Fails unless the selected actor types have the same layout in both states, which may be from different releases.
  Result<void> require_equal_layouts(const StateSelection& selection) const {
    bool has_common_type = false;
    for (const auto& [name, layout] : left_.manifest().states()) {
      const auto other = right_.manifest().states().find(name);
      if (other == right_.manifest().states().end()) continue;
      has_common_type = true;
      if (selection.type && *selection.type != name_id(name)) continue;
      if (const auto changes = compare(layout, other->second); !changes.empty())
        return fail(ErrorCode::incompatible,
                    fmt::format("cannot compare the actors of type {}, because in the second state, {}; name another "
                                "actor type, or use `state show` on each side",
                                name, changes[0].text()));
    }
    if (has_common_type) return {};
    return fail(ErrorCode::incompatible, "cannot compare states of different applications: in the second state, " +
                                             summarize_changes(left_.manifest(), right_.manifest()));
  }

  Result<StateDiff> finish() {
    diff_.offset = paging_.offset;
    diff_.left = LOCKSTEP_TRY(left_.finish());
    diff_.right = LOCKSTEP_TRY(right_.finish());
    if (found_ == 0 && diff_.left.is_confirmed() && diff_.right.is_confirmed())
      diff_.verdict = StateDiff::Verdict::equal;
    if (found_ != 0 && !diff_.left.has_diverged() && !diff_.right.has_diverged())
      diff_.verdict = StateDiff::Verdict::different;
    return std::move(diff_);
  }

  /// Counts one more difference, and returns whether it falls within the requested offset and limit.
  bool count_difference() {
    if (found_++ < paging_.offset) return false;
    diff_.has_more = diff_.entries.size() == paging_.limit;
    return !diff_.has_more;
  }

  void add(const std::string& path, const std::optional<StateView>& left, const std::optional<StateView>& right) {
    if (count_difference())
      diff_.entries.push_back({path, left.transform(StateValue::of), right.transform(StateValue::of)});
  }

  Result<void> compare_actor(const Address& actor, const std::string& field) {
    const Image left = LOCKSTEP_TRY(left_.image(actor));
    const Image right = LOCKSTEP_TRY(right_.image(actor));
    path_exists_ = field.empty();
    if (field.empty() && left.size() == right.size() && std::memcmp(left.data(), right.data(), left.size()) == 0)
      return {};
    const Manifest& manifest = (left.empty() ? right_ : left_).manifest();
    const std::string name = actor_name(manifest, actor);
    const std::uint64_t found_before = found_;
    try {
      const StateDescriptor& descriptor = actor_descriptor(manifest, actor);
      const auto find = [&](Image image) {
        return image.empty() ? std::nullopt : StateView(descriptor, image).find(field);
      };
      compare_values(join_state_path(name, field), find(left), find(right));
      if (!field.empty() || left.empty() || right.empty()) return {};
      compare_timers(name, left, right);
    } catch (const StateError& error) {
      return fail(ErrorCode::corrupt, fmt::format("cannot compare the state of {}: {}", name, error.what()));
    }
    if (is_same_position_ && found_ == found_before)
      compare_hashes(name + " image hash (message counters or memory layout)", xxh3_128(left), xxh3_128(right));
    return {};
  }

  void compare_values(const std::string& path, const std::optional<StateView>& left,
                      const std::optional<StateView>& right) {
    if (!left && !right) return;
    path_exists_ = true;
    if (!left || !right) return add(path, left, right);
    constexpr std::uint64_t most = UINT64_MAX / 2;
    const std::uint64_t needed = std::min(paging_.offset, most) + std::min(paging_.limit, most) + 1 - found_;
    for (const StateDifference& each : diff(*left, *right, needed))
      add(join_state_path(path, each.path), each.left, each.right);
  }

  void compare_timers(const std::string& actor, Image left_image, Image right_image) {
    std::map<TimerId, std::array<std::optional<StoredTimer>, 2>> by_id;
    for (const StoredTimer& timer : stored_timers(left_image)) by_id[timer.slot.id][0] = timer;
    for (const StoredTimer& timer : stored_timers(right_image)) by_id[timer.slot.id][1] = timer;
    const auto on_left = [this](const StoredTimer& timer) { return timer.describe(left_); };
    const auto on_right = [this](const StoredTimer& timer) { return timer.describe(right_); };
    for (const auto& [id, sides] : by_id) {
      const auto& [left, right] = sides;
      if (left != right && count_difference())
        diff_.entries.push_back(
            {actor + " " + (left ? left : right)->name(), left.transform(on_left), right.transform(on_right)});
    }
    const auto left_calls = open_calls(left_image);
    const auto right_calls = open_calls(right_image);
    if (left_calls.transform(&StateValue::json_members) != right_calls.transform(&StateValue::json_members) &&
        count_difference())
      diff_.entries.push_back({actor + " open calls", left_calls, right_calls});
  }

  void compare_hashes(const std::string& name, const Digest& left, const Digest& right) {
    const auto describe = [](const Digest& hash) {
      return StateValue{"hash", hash.short_hex(), json_text(hash.hex())};
    };
    if (left != right && count_difference()) diff_.entries.push_back({name, describe(left), describe(right)});
  }

  StateSource& left_;
  StateSource& right_;
  Paging paging_;
  bool is_same_position_;
  bool path_exists_ = false;
  std::uint64_t found_ = 0;
  StateDiff diff_;
};

}  // namespace

std::string StateDiff::json() const {
  const auto side = [](const std::optional<StateValue>& value) {
    return value ? fmt::format("{{{}}}", value->json_members()) : "null";
  };
  std::string list;
  for (const Entry& entry : entries)
    list += fmt::format(R"({}{{"path":{},"a":{},"b":{}}})", list.empty() ? "" : ",", json_text(entry.path),
                        side(entry.left), side(entry.right));
  constexpr std::array verdicts{"equal", "different", "incomplete"};
  return fmt::format(
      R"({{"schema":"lockstep.state.diff/1","verdict":"{}","a":{},"b":{},"offset":{},"more":{},"differences":[{}]}})",
      verdicts[static_cast<std::size_t>(verdict)], left.json(), right.json(), offset, has_more, list);
}

Result<StateDiff> diff_states(StateSource& left, StateSource& right, const std::string& path, const Paging& paging) {
  return StateDiffer(left, right, paging).run(path);
}

}  // namespace lockstep
