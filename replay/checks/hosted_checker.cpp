// SPDX-License-Identifier: Apache-2.0
#include "replay/checks/hosted_checker.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <array>
#include <cstring>

#include "journal/format/format.hpp"
#include "runtime/executor/handlers/handler_environment.hpp"

namespace lockstep {
namespace {

/// The average cost of the checks after one handler, in the units of hosted_check_cost(). A rebuild repeats changes,
/// each of which may take as long as a handler.
constexpr std::uint64_t save_cost_per_handler = 64;
constexpr std::uint64_t rebuild_cost_per_handler = 8;

constexpr const char* rebuild_advice =
    "look for a change outside apply(), through a mutable member or a pointer, for a reference to a change or to the "
    "saved form, for an incomplete undo() or a save that is not exact, and for code that depends on addresses or "
    "global variables";
constexpr const char* save_advice =
    "save and load each value that affects a result, in a fixed order; if the class forgets on purpose, declare "
    "`static constexpr auto save_mode = lockstep::SaveMode::lossy`";

/// Estimates the work of a check, in changes or elements of a saved form.
std::uint64_t hosted_check_cost(const Actor& actor) {
  std::uint64_t cost = actor.arena->image().size() / 1024;
  for (const detail::HostedField& field : actor.type->hosted)
    cost += field.log_in(actor.root()).count + field.log_in(actor.root()).saved_bytes / 64;
  return cost;
}

/// A hash selects the handlers, because a fixed interval could always meet the same kind of request. A check that is
/// due at one cost is due at each higher `cost_per_handler`.
bool is_hosted_check_due(const Actor& actor, std::uint64_t cost_per_handler) {
  constexpr std::uint64_t first_handlers = 32;
  const std::uint64_t handlers = actor.header().invocations;
  return handlers <= first_handlers ||
         xxh3_64(object_bytes(handlers), 0) % (hosted_check_cost(actor) + 1) < cost_per_handler;
}

std::string rebuild_difference_text(const detail::Rebuild::Difference& difference) {
  return fmt::format("in a rebuild, {}; {}", difference.text(), rebuild_advice);
}

std::string difference_after_rebuild(const ActorType& type, AsideSaver::Image live, AsideSaver::Image rebuilt) {
  const std::string difference = first_saved_difference(type, live, rebuilt, "a rebuild");
  return difference.empty() ? "save() writes the same values in other bytes after a rebuild" : difference;
}

/// A copy of an actor with objects of its own, as on a node that has restarted.
class RebuiltActor final : detail::RebuildObserver {
 public:
  explicit RebuiltActor(const Actor& original) : actor_{original.type, &arena_} {
    const std::span<const std::byte> image = original.arena->image();
    GrowingBuffer buffer(image.size());
    std::memcpy(buffer.data(), image.data(), image.size());
    const Result<void> restored =
        memory_.restore(original.address(), original.arena->capacity_bytes(), image.size(), std::move(buffer));
    LOCKSTEP_ASSERT(restored.has_value(), "the image of an actor must be valid between handlers");
    memory_.attach(arena_, 0);
    memory_.live_objects().observe(this);
    const QueryStep step(arena_);
    for (const detail::HostedField& field : actor_.type->hosted) {
      const auto rebuild = [&] {
        static_cast<void>(detail::LiveObjects::current(*field.type, actor_.root() + field.offset));
      };
      const std::string failure = detail::run_hidden(rebuild);
      if (!failure.empty() && difference_.empty()) difference_ = rebuild_difference_text({.what = failure});
    }
  }

  /// Zeroes the saved forms and the changes, as a save does before it calls save().
  void wipe() {
    const std::uint64_t head_bytes = sizeof(ArenaHeader) + actor_.type->first_block_bytes();
    const std::span<std::byte> rest = arena_.piece_at(0).first(arena_.image().size()).subspan(head_bytes);
    std::memset(rest.data(), 0, rest.size());
    for (const detail::HostedField& field : actor_.type->hosted)
      std::memset(actor_.root() + field.offset, 0, field.type->log_offset);
  }

  [[nodiscard]] const Actor& actor() const { return actor_; }
  /// Returns how the rebuild differed from the original run, or "".
  [[nodiscard]] const std::string& difference() const { return difference_; }

 private:
  void before_rebuild(const detail::Rebuild&) override {}
  void after_rebuild(const detail::Rebuild& rebuild) override {
    if (rebuild.difference && difference_.empty()) difference_ = rebuild_difference_text(*rebuild.difference);
  }

  ShardMemory memory_{UINT64_MAX, test_hash_secret};
  Arena arena_{UndoLog::min_budget_bytes, /*is_preallocated=*/false};
  Actor actor_;
  std::string difference_;
};

std::uint64_t hash_of_aside(const Result<AsideSaver::Image>& image) {
  return image ? xxh3_64(*image, 0) : 0;
}

}  // namespace

std::string HostedFinding::text() const {
  constexpr std::array faults{"cannot be saved", "cannot be saved", "cannot be rebuilt", "loses data in a save",
                              "has a wrong undo()"};
  return fmt::format("a hosted object of {} {} after seq {}: {}", actor, faults.at(std::to_underlying(kind)), seq,
                     what);
}

void HostedChecker::before(const Invocation& invocation) {
  digests_.clear();
  is_query_ = invocation.handler.is_query();
  if (!is_query_) seq_ = invocation.delivery.cause_seq;
  ChainedObserver::before(invocation);
}

void HostedChecker::settled(const Actor& actor, TrapKind trap, std::span<const StagedTimer> timers) {
  ChainedObserver::settled(actor, trap, timers);
  if (actor.type->hosted.empty() || actor.is_new()) return;
  if (actor.header().stopped != 0) {
    unchecked_.erase(actor.address());
    twins_.forget(actor);
    return;
  }
  if (options_.checks_saves || options_.checks_rebuilds) unchecked_.insert(actor.address());
  if (is_query_ || trap != TrapKind::none || !is_hosted_check_due(actor, save_cost_per_handler)) return;
  const bool may_rebuild = is_hosted_check_due(actor, rebuild_cost_per_handler);
  check(actor, may_rebuild);
  if (may_rebuild && options_.evicts) watch(actor, [&] { evict(actor); });
}

/// Only a handler can show the loss of a value that neither a result of apply() nor the checksum depends on.
void HostedChecker::evict(const Actor& actor) {
  const Result<AsideSaver::Image> saved = other_saver_.save(*actor.type, actor.arena->image());
  for (const detail::HostedField& field : actor.type->hosted) {
    detail::LiveObject* const live = live_object_of(actor, field);
    if (live == nullptr) continue;

    const detail::ChangeLog& changes = field.log_in(actor.root());
    const bool reloads = saved && changes.count != 0 && field.type->save_mode != SaveMode::lossy;
    live->restart_from(
        reloads ? std::make_unique<detail::SideSave>(std::vector(saved->begin(), saved->end()), changes.version)
                : nullptr);
  }
}

/// A save would hide an earlier fault. The check copies the actor, so it is omitted if the object is only a small part.
void HostedChecker::before_save(const Actor& actor, const detail::HostedField& field) {
  const detail::ChangeLog& changes = field.log_in(actor.root());
  if (actor.arena->image().size() <= 64 * (changes.bytes + changes.saved_bytes + 4096)) check(actor, true);
  if (options_.checks_saves && !has_reported_) watch(actor, [&] { twins_.before_save(actor, field); });
  ChainedObserver::before_save(actor, field);
}

void HostedChecker::after_save(const Actor& actor, const detail::HostedField& field) {
  ChainedObserver::after_save(actor, field);
  if (!options_.checks_saves || field.log_in(actor.root()).count == 0) return;
  check(actor, true);
  report(HostedFinding::Kind::no_room, actor.address(),
         fmt::format("the saved form of {} does not fit; raise arena_bytes or shard_memory_bytes", field.name));
}

void HostedChecker::after_rebuild(const detail::Rebuild& rebuild) {
  ChainedObserver::after_rebuild(rebuild);
  if (rebuild.cause == detail::Rebuild::Cause::failed_undo)
    report(HostedFinding::Kind::wrong_undo, rebuild.actor, "undo() trapped, or did not restore the checksum");
  if (rebuild.difference)
    report(HostedFinding::Kind::other_rebuild, rebuild.actor, rebuild_difference_text(*rebuild.difference));
}

void HostedChecker::finish() {
  observed_host().environment().enter_thread();
  for (const Address& address : std::exchange(unchecked_, {}))
    if (const Actor* const actor = observed_host().find(address)) check(*actor, true);
}

std::uint64_t HostedChecker::take_digest(const Address& actor) {
  const auto entry = digests_.extract(actor);
  return entry ? entry.mapped() : 0;
}

std::uint64_t HostedChecker::final_digest() {
  observed_host().environment().enter_thread();
  std::uint64_t sum = 0;
  for (const Address& address : observed_host().unsaved_actors()) {
    const Actor* const actor = observed_host().find(address);
    if (actor == nullptr) continue;
    check(*actor, false);
    sum += take_digest(address);
  }
  return sum;
}

void HostedChecker::check(const Actor& actor, bool may_rebuild) {
  const auto is_unused = [&](const detail::HostedField& field) {
    return field.log_in(actor.root()).version == 0 && current_object_of(actor, field) == nullptr;
  };
  if (!options_.hashes && !options_.checks_saves) return;
  if (may_rebuild) unchecked_.erase(actor.address());
  // A digest must not depend on which objects are live.
  if (!options_.hashes && (has_reported_ || std::ranges::all_of(actor.type->hosted, is_unused))) return;
  watch(actor, [&] { run_checks(actor, may_rebuild); });
}

void HostedChecker::watch(const Actor& actor, const std::function<void()>& code) const {
  if (options_.watcher == nullptr) return code();
  options_.watcher->watch_hosted(actor.address(), code);
}

void HostedChecker::run_checks(const Actor& actor, bool may_rebuild) {
  // The copy comes first, because a live object that refers to its arena would read freed memory.
  const auto rebuilt_image = may_rebuild && options_.checks_rebuilds ? save_rebuilt(actor) : std::nullopt;
  if (has_reported_ && !options_.hashes) return;
  const Result<AsideSaver::Image> live = live_saver_.save(actor);
  if (options_.hashes) digests_[actor.address()] = hash_of_aside(live);
  if (!live && digest_failure_.empty()) digest_failure_ = live.error().message;
  if (live && rebuilt_image && hash_of_aside(*rebuilt_image) != hash_of_aside(live)) {
    const std::string difference =
        *rebuilt_image ? difference_after_rebuild(*actor.type, *live, **rebuilt_image) : other_saver_.failure_reason();
    report(HostedFinding::Kind::other_rebuild, actor.address(), fmt::format("{}; {}", difference, rebuild_advice));
  }
  if (!options_.checks_saves) return;
  const Result<AsideSaver::Image> reloaded = live ? other_saver_.save(*actor.type, *live) : live;
  if (!reloaded)
    return report_unless_rebuild_differs(HostedFinding::Kind::failed_save, actor,
                                         (live ? other_saver_ : live_saver_).failure_reason());
  if (may_rebuild && !has_reported_) check_twins(actor);
}

void HostedChecker::check_twins(const Actor& actor) {
  for (const detail::HostedField& field : actor.type->hosted) {
    if (std::string fault = twins_.check_undo(actor, field); !fault.empty())
      return report_unless_rebuild_differs(HostedFinding::Kind::wrong_undo, actor, std::move(fault));
    if (const std::string loss = twins_.check_save(actor, field); !loss.empty())
      return report_unless_rebuild_differs(HostedFinding::Kind::lossy_save, actor,
                                           fmt::format("{}; {}", loss, save_advice));
  }
}

/// A nondeterministic class fails the other checks too, so that is the better explanation.
void HostedChecker::report_unless_rebuild_differs(HostedFinding::Kind kind, const Actor& actor, std::string what) {
  if (const RebuiltActor rebuilt(actor); !rebuilt.difference().empty())
    return report(HostedFinding::Kind::other_rebuild, actor.address(), rebuilt.difference());
  report(kind, actor.address(), std::move(what));
}

/// Rebuilds a copy of an actor, and saves it with `other_saver_`. Returns nullopt after it has reported a finding.
std::optional<Result<AsideSaver::Image>> HostedChecker::save_rebuilt(const Actor& actor) {
  const auto differs = [&](std::string what) {
    report(HostedFinding::Kind::other_rebuild, actor.address(), std::move(what));
    return std::nullopt;
  };
  const std::span<const std::byte> image = actor.arena->image();
  RebuiltActor rebuilt(actor);
  if (!rebuilt.difference().empty()) return differs(rebuilt.difference());
  if (std::memcmp(rebuilt.actor().arena->image().data(), image.data(), image.size()) != 0)
    return differs("it writes to its saved form or to a change; check for mutable and const_cast");

  Result<AsideSaver::Image> intact = other_saver_.save(rebuilt.actor());
  if (!intact) return intact;
  rebuilt.wipe();
  const Result<AsideSaver::Image> wiped = live_saver_.save_into(image, rebuilt.actor());
  if (hash_of_aside(wiped) == hash_of_aside(intact)) return intact;
  return differs(
      fmt::format("it keeps a pointer or a string_view into a change or its saved form, so {}; copy the value",
                  wiped ? difference_after_rebuild(*actor.type, *intact, *wiped) : live_saver_.failure_reason()));
}

void HostedChecker::report(HostedFinding::Kind kind, const Address& actor, std::string what) {
  if (std::exchange(has_reported_, true)) return;
  const ActorType& type = *observed_host().application().actor(actor.type);
  finding_ = HostedFinding{kind, detail::actor_name(type.name, actor), seq_, std::move(what)};
}

}  // namespace lockstep
