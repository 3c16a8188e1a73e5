// SPDX-License-Identifier: Apache-2.0
#include "runtime/crash/skip_policy.hpp"

#include <algorithm>
#include <set>

#include "base/clock.hpp"
#include "journal/read/reader.hpp"
#include "journal/repair/skips.hpp"
#include "lockstep/address.hpp"
#include "runtime/core/principals.hpp"

namespace lockstep {
namespace {

static_assert(Skip::first_user_key == first_user);

constexpr std::int64_t skip_hour_ns = 3'600'000'000'000;

bool is_send(const Skip& skip) {
  return skip.delivery_kind == delivery_kinds::send;
}

bool is_within_hour(const Skip& earlier, const Skip& next) {
  return earlier.time_ns > next.time_ns - skip_hour_ns;
}

bool has_same_handler(const Skip& one, const Skip& other) {
  const bool are_both_outcomes_or_none =
      (one.delivery_kind == delivery_kinds::outcome) == (other.delivery_kind == delivery_kinds::outcome);
  return one.actor_type == other.actor_type && one.message_type == other.message_type && are_both_outcomes_or_none;
}

/// Returns true if the skip rejects the request that led to its crash.
bool rejects_cause(const Skip& skip) {
  return skip.scope() == SkipScope::requests || skip.scope() == SkipScope::user_requests;
}

/// Returns the actor of each crash that counts for a suspension. `crashes` ends with the present one, as in the next
/// functions. Returns nothing unless that one counts.
std::vector<std::uint64_t> find_counted_actors(std::span<const Skip> crashes) {
  const Skip& last = crashes.back();
  std::vector<std::uint64_t> keys;
  std::set<Principal> banned;
  bool counts = false;
  for (const Skip& skip : crashes) {
    counts = !is_send(skip) && has_same_handler(skip, last) && skip.is_of_owner == last.is_of_owner;
    if (last.is_of_owner != 0 && !is_within_hour(skip, last)) counts = false;
    if (counts && skip.has_client()) {
      const bool is_first = banned.insert(skip.request.principal).second;
      const bool is_service = has_reserve(skip.request.principal);
      counts = rejects_cause(skip) ? is_service && is_first : is_service || !is_first;
    }
    if (counts) keys.push_back(skip.key);
  }
  return counts ? keys : std::vector<std::uint64_t>();
}

std::size_t count_users(std::span<const Skip> crashes) {
  const Skip& last = crashes.back();
  std::set<Principal> users;
  for (const Skip& skip : crashes) {
    const bool has_same_type =
        skip.request.actor_type == last.request.actor_type && skip.request.message_type == last.request.message_type;
    if (has_same_type && is_user(skip.request.principal) && is_within_hour(skip, last))
      users.insert(skip.request.principal);
  }
  return users.size();
}

std::size_t count_lost_sends(std::span<const Skip> crashes) {
  return static_cast<std::size_t>(std::ranges::count_if(crashes, [&](const Skip& skip) {
    return is_send(skip) && skip.scope() == SkipScope::invocation && is_within_hour(skip, crashes.back());
  }));
}

/// The present crash has the narrowest scope that could remove its cause.
SkipScope widen_scope(std::span<const Skip> crashes) {
  const Skip& last = crashes.back();
  const std::vector<std::uint64_t> keys = find_counted_actors(crashes);
  const std::size_t limit = last.is_of_owner != 0 ? users_before_last_resort : actors_before_suspension;
  if (std::set(keys.begin(), keys.end()).size() >= limit) return SkipScope::all_actors;

  if (rejects_cause(last)) {
    const bool is_last_resort = is_user(last.request.principal) && count_users(crashes) >= users_before_last_resort;
    return is_last_resort ? SkipScope::user_requests : SkipScope::requests;
  }
  if (keys.empty()) return SkipScope::invocation;

  const bool can_be_stuck = (last.delivery_kind & (delivery_kinds::timer | delivery_kinds::outcome)) != 0;
  const bool is_first = std::ranges::count(keys, last.key) == 1;
  return can_be_stuck && is_first ? SkipScope::invocation : SkipScope::actor;
}

}  // namespace

CrashCause find_crash_cause(Disk& disk, const std::string& directory, const InvocationInfo& invocation) {
  constexpr std::uint64_t max_batches = 64;  // A long chain of actor messages may have begun in an earlier batch.
  const std::uint64_t last = invocation.id.batch;
  for (std::uint64_t index = last; invocation.cause_seq != 0 && index != 0 && last - index < max_batches; --index) {
    auto reader = JournalReader::open(disk, directory, index);
    const auto stored = reader ? reader->next().value_or(std::nullopt) : std::nullopt;
    if (!stored || stored->header->index != index) break;

    for (RecordCursor records(stored->payload); const auto record = records.next();) {
      const RecordHeader& header = *record->header;
      if (header.seq != invocation.cause_seq) continue;
      if (header.kind != RecordKind::message || header.actor_type == detail::link_type) return {};
      return {{header.actor_type, header.message_type, record->prefix().principal}, index == last};
    }
  }
  return {};
}

Skip SkipChoice::by_operator(const OperatorName& name) const {
  Skip made = skip;
  made.has_operator = made.has_only_id() ? 0 : 1;
  if (made.stated_scope != SkipScope::unstated) made.ordered_by = name;  // The shorter forms do not store it.
  return made;
}

SkipChoice choose_skip(const Crash& crash, const CrashCause& cause, std::span<const Skip> earlier,
                       std::int64_t now_ns) {
  const InvocationInfo& invocation = crash.invocation;
  if (crash.delivery == 0)
    return {{invocation.id, crash.chain}, "the record of the crash does not identify its message"};

  const bool is_save = invocation.kind == InvocationKind::save;
  Skip skip{.invocation = invocation.id,
            .chain = crash.chain,
            .last_batch = invocation.id.batch,
            .actor_type = invocation.actor_type,
            .message_type = invocation.message_type,
            .key = invocation.key,
            .request = cause.request,
            .time_ns = now_ns,
            .build = crash.build,
            .delivery = crash.delivery,
            .stated_scope = is_save ? SkipScope::saves : SkipScope::invocation,
            .delivery_kind = crash.delivery_kind,
            .is_of_owner = cause.request.actor_type == 0 ? crash.is_of_owner : std::uint8_t{0},
            .source = crash.source};
  if (crash.is_in_rebuild != 0) return {skip, "a hosted object has failed in its rebuild"};

  // Nothing but its ID ties such a skip to its message, and another skip could renumber it.
  const auto could_move = [&](const Skip& each) {
    return each.has_only_id() && each.invocation.batch >= invocation.id.batch;
  };
  if (std::ranges::any_of(earlier, could_move)) return {skip, "an operator has skipped a later invocation by its ID"};

  if (cause.is_in_batch) skip.stated_scope = SkipScope::requests;
  std::vector<Skip> crashes = recent_skips_of(earlier, crash.build, now_ns);
  crashes.push_back(skip);
  if (!is_save) skip.stated_scope = widen_scope(crashes);
  crashes.back() = skip;

  const auto has_failed = [&](const Skip& each) {
    return each.names(invocation.id, crash.delivery) && each.scope() == skip.scope();
  };
  if (std::ranges::any_of(earlier, has_failed)) return {skip, "a skip has not prevented its crash"};

  const bool loses_send = is_send(skip) && skip.scope() == SkipScope::invocation;
  if (loses_send && count_lost_sends(crashes) > lost_sends_before_halt)
    return {skip, "crashes have lost two sent messages within an hour, and no ban can prevent the next"};
  return {skip};
}

Skip choose_stored_skip(Disk& disk, const std::string& directory, const Crash& crash) {
  const CrashCause cause = find_crash_cause(disk, directory, crash.invocation);
  const Skips earlier = read_skips(disk, directory).value_or(Skips{});  // skip_offline() reports such an error.
  return choose_skip(crash, cause, earlier.all, SystemClock().real_ns()).by_operator();
}

std::vector<Skip> recent_skips_of(std::span<const Skip> skips, const BuildDigest& build, std::int64_t now_ns) {
  std::vector<Skip> recent;
  for (const Skip& skip : skips)
    if (!skip.has_only_id() && skip.build == build && skip.time_ns > now_ns - 24 * skip_hour_ns) recent.push_back(skip);
  return recent;
}

std::string_view effect_of(const Skip& skip) {
  switch (skip.scope()) {
    case SkipScope::requests:
      return "rejects the request that led to it, and that principal's other requests of that type";
    case SkipScope::user_requests:
      return "rejects the request that led to it, and all users' requests of that type";
    case SkipScope::actor:
      return "suspends that handler on that actor";
    case SkipScope::all_actors:
      return skip.is_of_owner != 0 ? "suspends that handler on the actors of all users"
                                   : "suspends that handler on all actors";
    case SkipScope::saves:
      return "omits the saves of hosted objects";
    case SkipScope::unstated:
    case SkipScope::invocation:
      break;
  }

  if (skip.has_only_id()) return "omits that invocation";
  if (is_send(skip)) return "loses that sent message";
  const bool is_told = (skip.delivery_kind & (delivery_kinds::request | delivery_kinds::call)) != 0;
  return is_told ? "rejects that message" : "leaves that invocation stuck";
}

std::string_view remaining_risk_of(const Skip& skip) {
  switch (skip.scope()) {
    case SkipScope::requests:
    case SkipScope::user_requests:
      return "until the handler is fixed, another principal, or this one after its ban, can cause another halt";
    case SkipScope::actor:
    case SkipScope::all_actors:
    case SkipScope::saves:
      return "until the handler is fixed, it can cause another halt when it next runs";
    case SkipScope::unstated:
    case SkipScope::invocation:
      break;
  }

  if (skip.delivery_kind == delivery_kinds::timer)
    return "another actor, or the next firing of a periodic timer, can cause another halt at once";
  return "each further message that crashes the handler can cause another halt at once, so prefer a fixed build";
}

}  // namespace lockstep
