// SPDX-License-Identifier: Apache-2.0
#include "replay/checks/twin_objects.hpp"

#include <fmt/format.h>

#include <algorithm>

namespace lockstep {
namespace {

enum class Commits : bool { never, before_each_change };

/// Brings `twin` to the version `wanted`. Returns the first difference from the original run, or "".
std::string advance_twin(const Actor& actor, const detail::ChangeLog& log, detail::LiveObject& twin,
                         std::uint64_t wanted, Commits commits = Commits::before_each_change) {
  const CurrentArena current(*actor.arena);
  const SealedArena sealed;
  detail::Rebuild::Difference latest;
  std::uint64_t version = log.version - log.count;
  const auto repeat = [&](const detail::StoredChange& stored) {
    version += 1;
    if (version <= twin.version || version > wanted || !latest.what.empty()) return;

    latest = {stored.seq, &twin.type.changes[stored.kind()]};
    if (twin.type.commit != nullptr && commits == Commits::before_each_change) twin.type.commit(twin.object);
    const std::uint64_t checksum = twin.type.repeat(twin.object, stored);
    if (detail::StoredChange::shorten(checksum) != stored.checksum) latest.what = latest.change->difference_text();
  };

  if (std::string failure = detail::run_hidden([&] { log.for_each(repeat); }); !failure.empty()) latest.what = failure;
  twin.version = wanted;
  return latest.what.empty() ? "" : latest.text();
}

/// Returns false if the rebuild differs, which another check reports.
bool rebuild_twin(const Actor& actor, const detail::ChangeLog& log, detail::LiveObject& twin, std::uint64_t wanted) {
  if (!twin.load(actor.arena->image()).empty()) return false;
  twin.version = log.version - log.count;
  return advance_twin(actor, log, twin, wanted).empty();
}

/// Calls commit() or undo(). Returns the checksum afterwards, or nullopt after a trap.
std::optional<std::uint64_t> call_twin(const Actor& actor, const detail::LiveObject& twin, void (*function)(void*)) {
  const CurrentArena current(*actor.arena);
  const SealedArena sealed;
  std::optional<std::uint64_t> checksum;
  static_cast<void>(detail::run_hidden([&] {
    function(twin.object);
    checksum = twin.type.checksum(twin.object);
  }));
  return checksum;
}

}  // namespace

std::string TwinObjects::check_save(const Actor& actor, const detail::HostedField& field) {
  const void* const live = current_object_of(actor, field);
  if (field.type->save_mode == SaveMode::lossy || live == nullptr) return {};
  const Result<AsideSaver::Image> saved = expected_saver_.save_only(actor, field);
  if (!saved) return {};  // Another check reports that.

  const detail::ChangeLog& log = field.log_in(actor.root());
  const std::uint64_t saved_version = log.version - log.count;
  if (const auto earlier = twins_.extract({actor.address(), field.offset});
      earlier && earlier.mapped().saved_version == saved_version) {
    std::string difference = advance_twin(actor, log, earlier.mapped().copy, log.version);
    if (!difference.empty()) return "after a save and a load, " + difference;
    difference = compare(actor, field, *saved, earlier.mapped(), "a save at another time");
    if (!difference.empty()) return difference;
  }

  if (twins_.size() == max_twins) twins_.erase(twins_.begin());
  Twin& twin = twins_.try_emplace({actor.address(), field.offset}, field).first->second;
  twin.image.assign(saved->begin(), saved->end());
  if (const std::string failure = twin.copy.load(twin.image); !failure.empty()) return "the constructor " + failure;
  twin.copy.version = log.version;
  twin.saved_version = saved_version;
  if (std::string loss = compare(actor, field, *saved, twin, "a save and a load"); !loss.empty()) return loss;

  bool is_exact = false;
  static_cast<void>(detail::run_hidden(
      [&] { is_exact = field.type->exact_checksum(live) == field.type->exact_checksum(twin.copy.object); }));
  return is_exact ? "" : "its checksum changes in a save and a load, so its save is not exact";
}

std::string TwinObjects::check_undo(const Actor& actor, const detail::HostedField& field) {
  constexpr std::uint64_t max_undone = 3;
  const detail::ChangeLog& log = field.log_in(actor.root());
  if (field.type->undo == nullptr || log.count == 0) return {};

  Twin twin(field);
  const std::uint64_t start = log.version - std::min<std::uint64_t>(log.count, 1 + log.version % max_undone);
  if (!rebuild_twin(actor, log, twin.copy, start)) return {};
  const auto checksum = call_twin(actor, twin.copy, field.type->commit);
  if (!checksum) return "commit() trapped";
  const Result<AsideSaver::Image> before = expected_saver_.save_only(actor, field, twin.copy.object);
  if (!before) return {};

  std::string difference = advance_twin(actor, log, twin.copy, log.version, Commits::never);
  if (!difference.empty()) return "without a commit() before it, " + difference;
  const auto restored_checksum = call_twin(actor, twin.copy, field.type->undo);
  if (!restored_checksum) return "undo() trapped";
  difference = compare(actor, field, *before, twin, "a change and its undo()");
  if (!difference.empty()) return difference;
  if (restored_checksum != checksum) return "undo() does not restore the checksum";

  twin.copy.version = start;
  difference = advance_twin(actor, log, twin.copy, log.version);
  return difference.empty() ? "" : "after an undo(), " + difference;
}

void TwinObjects::before_save(const Actor& actor, const detail::HostedField& field) {
  const detail::ChangeLog& log = field.log_in(actor.root());
  const auto found = twins_.find({actor.address(), field.offset});
  if (found == twins_.end() || found->second.copy.version != log.version) return;

  Twin& twin = found->second;
  if (field.type->save_mode != SaveMode::exact && !rebuild_twin(actor, log, twin.copy, log.version))
    return forget(actor);
  twin.copy.version = twin.saved_version = log.version + 1;
}

void TwinObjects::forget(const Actor& actor) {
  for (const detail::HostedField& field : actor.type->hosted) twins_.erase({actor.address(), field.offset});
}

std::string TwinObjects::compare(const Actor& actor, const detail::HostedField& field, AsideSaver::Image expected,
                                 const Twin& twin, const char* event) {
  const Result<AsideSaver::Image> saved = twin_saver_.save_only(actor, field, twin.copy.object);
  if (!saved) return fmt::format("after {}, {}", event, twin_saver_.failure_reason());
  return xxh3_64(*saved) == xxh3_64(expected) ? "" : first_saved_difference(*actor.type, expected, *saved, event);
}

}  // namespace lockstep
