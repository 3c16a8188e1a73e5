// SPDX-License-Identifier: Apache-2.0
#include "replay/debugger/doubted_requests.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <nlohmann/json.hpp>
#include <set>

#include "base/text.hpp"
#include "journal/format/hash_log.hpp"
#include "replay/core/bundle.hpp"

namespace lockstep {
namespace {

/// A larger message is listed only by its type, and a larger reply is not listed.
constexpr std::size_t max_doubted_bytes = 1024;

/// Returns the first batches of `range` whose results the member of a bundle has sent to clients, as the leader.
HistoryBreak served_part(Disk& disk, const std::string& bundle, const HistoryBreak& range) {
  const auto entries = read_hash_entries_from(disk, bundle, range.equal_batch + 1, DoubtedRequests::max_listed);

  HistoryBreak served{range.equal_batch, range.equal_seq, 0};
  for (const HashEntry& entry : entries.value_or(std::vector<HashEntry>())) {
    if ((entry.flags & hash_entry_served) == 0) break;
    served.last_batch = std::min(entry.index, range.last_batch);
  }
  return served;
}

}  // namespace

NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(DoubtedRequest, seq, session, principal, actor, message, told, now)

void to_json(nlohmann::json& out, const DoubtedRequests& doubted) {
  out = doubted.range;
  out["requests"] = doubted.first;
  out["complete"] = doubted.is_complete;
}

void from_json(const nlohmann::json& in, DoubtedRequests& doubted) {
  in.get_to(doubted.range);
  in.at("requests").get_to(doubted.first);
  in.at("complete").get_to(doubted.is_complete);
}

std::string DoubtedRequests::text() const {
  constexpr std::size_t max_shown = 20;
  std::set<std::string> actors;
  std::string lines;
  std::size_t changed = 0;
  for (const DoubtedRequest& request : first) {
    actors.insert(request.actor);
    if (!request.told.empty() && request.told == request.now) continue;
    changed += 1;
    if (changed > max_shown) continue;
    lines += fmt::format("seq {} {} {}, session {}\n", request.seq, request.actor, request.message, request.session);
    if (!request.told.empty()) lines += fmt::format("  told  {}\n", request.told);
    if (!request.now.empty()) lines += fmt::format("  now   {}\n", request.now);
  }
  if (changed > max_shown) lines += fmt::format("and {} more; --json lists them\n", changed - max_shown);
  if (changed != first.size())
    lines += fmt::format("the reply is unchanged for {}\n", pluralize(first.size() - changed, "other request"));
  std::vector<std::string> names(actors.begin(), actors.end());
  names.resize(std::min(names.size(), max_shown));
  if (actors.size() > max_shown) names.push_back(fmt::format("and {} more", actors.size() - max_shown));
  return fmt::format("{}\nthat range has {}{}{}{}\n{}", range.text(), is_complete ? "" : "at least ",
                     pluralize(first.size(), "request"), names.empty() ? "" : ", to ", join(names, ", "), lines);
}

Result<DoubtedRequests> list_doubted(const DataDirectory& directory, const HistoryBreak& range,
                                     const RepliesBySeq& replies) {
  constexpr std::uint64_t max_batches = 16 * DoubtedRequests::max_listed;
  DoubtedRequests doubted{range};
  const std::uint64_t after = std::max(range.equal_batch, directory.first().batch);
  auto reader = LOCKSTEP_TRY(JournalReader::open(directory.disk(), directory.path(), after + 1));
  for (std::uint64_t index = after + 1; index <= range.last_batch; ++index) {
    const auto batch = LOCKSTEP_TRY(reader.next());
    if (!batch || index > after + max_batches) return doubted;
    for (RecordCursor records(batch->payload); const auto record = records.next();) {
      const RecordHeader& header = *record->header;
      if (header.kind != RecordKind::message) continue;
      if (doubted.first.size() == DoubtedRequests::max_listed) return doubted;
      const auto payload =
          record->payload.first(record->payload.size() <= max_doubted_bytes ? record->payload.size() : 0);
      DoubtedRequest request{header.seq, header.requester.bits(), record->prefix().principal,
                             directory.name_of(record_target(header)),
                             decode_message(directory, header.message_type, payload).text()};
      if (const auto reply = replies.find(header.seq); reply != replies.end())
        request.now = reply->second.text(directory);
      doubted.first.push_back(std::move(request));
    }
  }
  doubted.is_complete = after == range.equal_batch && range.equal_seq >= directory.first().seq;
  return doubted;
}

RepliesBySeq recorded_replies(const Evidence& evidence, const HistoryBreak& range) {
  RepliesBySeq replies;
  for (const EvidenceRecord& record : evidence.records()) {
    if (!record.is_invocation() || !range.covers(record.batch()) || record.info.cause_seq <= range.equal_seq) continue;
    for (const std::span<const std::byte> bytes : recorded_effects(record)) {
      const EffectHeader& effect = head_of(bytes);
      const bool is_whole =
          bytes.size() == effect.size() && effect.key_units == 0 && effect.length <= max_doubted_bytes;
      if (effect.kind == EffectKind::reply && is_whole)
        replies.emplace(record.info.cause_seq, RequestOutcome::of(effect));
    }
    if (replies.size() > DoubtedRequests::max_listed) replies.erase(std::prev(replies.end()));
  }
  return replies;
}

std::map<std::uint64_t, std::string> told_replies(const DataDirectory& directory, const HistoryBreak& range) {
  std::map<std::uint64_t, std::string> told;
  const auto names =
      directory.with_names_of(directory.release_at(std::min(range.equal_batch + 1, directory.last().batch)));
  if (!names) return told;

  for (const std::string& bundle : bundles_in(directory.path())) {
    const HistoryBreak served = served_part(directory.disk(), bundle, range);
    const auto evidence = served.exists() ? read_bundle_evidence(bundle, 0).value_or(std::nullopt) : std::nullopt;
    if (!evidence) continue;
    for (const auto& [seq, reply] : recorded_replies(*evidence, served)) told.emplace(seq, reply.text(*names));
  }
  return told;
}

UnverifiedReplies::UnverifiedReplies(Replayer& replayer) : replayer_(replayer) {
  replayer.execution().executor(0).observe_deliveries(this);
}

void UnverifiedReplies::replied(std::uint64_t seq, const EffectHeader& reply) {
  // The comparison of hashes lags a few batches behind the execution.
  constexpr std::size_t max_kept = 16 * DoubtedRequests::max_listed;
  while (!replies_.empty() && replies_.front().batch <= replayer_.recorded().last_equal_batch()) replies_.pop_front();
  if (replies_.size() < max_kept && reply.length <= max_doubted_bytes)
    replies_.push_back({replayer_.execution().executor(0).executed().batch, seq, RequestOutcome::of(reply)});
}

Result<DoubtedRequests> UnverifiedReplies::list(std::uint64_t last_batch) const {
  const DataDirectory& directory = replayer_.directory();
  std::uint64_t equal_batch = std::max(replayer_.recorded().last_equal_batch(), replayer_.start().batch);
  std::uint64_t equal_seq = UINT64_MAX;
  // The change that differs may be older than the snapshot, and even than the journal.
  if (const RebuildDifference* const difference = replayer_.execution().rebuild_difference()) {
    const auto change = directory.at_seq(difference->seq);
    const std::uint64_t before_change = change && change->batch != 0 ? change->batch - 1 : 0;
    equal_batch = std::min(equal_batch, std::max(before_change, directory.first().batch));
    if (difference->seq != 0) equal_seq = difference->seq - 1;
  }
  const Position equal = LOCKSTEP_TRY(directory.after_batch(equal_batch));
  equal_seq = std::min(equal_seq, equal.seq);

  RepliesBySeq replies;
  for (const Reply& reply : replies_) replies.emplace(reply.seq, reply.outcome);
  return list_doubted(directory, {equal.batch, equal_seq, last_batch}, replies);
}

}  // namespace lockstep
