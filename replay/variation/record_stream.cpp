// SPDX-License-Identifier: Apache-2.0
#include "replay/variation/record_stream.hpp"

#include <fmt/format.h>

#include <array>
#include <map>
#include <nlohmann/json.hpp>

#include "replay/record_printer.hpp"

namespace lockstep {
namespace {

using StreamedResult = std::array<std::string, 4>;

std::unexpected<Error> malformed_stream(std::string_view what) {
  return fail(
      ErrorCode::incompatible,
      fmt::format("malformed {} in a replay stream; build both programs with the same version of lockstep", what));
}

template <class... Values>
std::string encode_values(const Values&... values) {
  nlohmann::json list = nlohmann::json::array();
  (list.emplace_back(values), ...);
  return list.dump(-1, ' ', false, nlohmann::json::error_handler_t::replace);
}

template <class... Values>
Result<void> decode_values(std::string_view what, std::string_view text, Values&... values) {
  try {
    const auto list = nlohmann::json::parse(text);
    std::size_t next = 0;
    (list.at(next++).get_to(values), ...);
    return {};
  } catch (const nlohmann::json::exception&) {
    return malformed_stream(what);
  }
}

}  // namespace

std::string StreamSettings::encode() const {
  return encode_values(record_stream_version, data, variation, from_batch, last_batch, describe_all, described_batches,
                       restore_batches, saved_snapshot);
}

Result<StreamSettings> StreamSettings::decode(std::string_view text) {
  StreamSettings out;
  std::uint64_t version = 0;
  LOCKSTEP_TRY(decode_values("settings", text, version, out.data, out.variation, out.from_batch, out.last_batch,
                             out.describe_all, out.described_batches, out.restore_batches, out.saved_snapshot));
  if (version != record_stream_version) return malformed_stream("version");
  return out;
}

std::string StreamEnd::encode() const {
  return encode_values(hashes, shortfall, verification.verdict, verification.equal_up_to_batch, verification.compared,
                       verification.not_recorded, verification.reason);
}

Result<StreamEnd> StreamEnd::decode(std::string_view text) {
  StreamEnd out;
  Verification& node = out.verification;
  LOCKSTEP_TRY(decode_values("last frame", text, out.hashes, out.shortfall, node.verdict, node.equal_up_to_batch,
                             node.compared, node.not_recorded, node.reason));
  return out;
}

Result<std::vector<StreamedInvocation>> parse_invocations(std::string_view body) {
  std::vector<StreamedInvocation> all;
  while (!body.empty()) {
    StreamedInvocation& line = all.emplace_back();
    for (auto* column : {&line.id, &line.actor, &line.handler, &line.seq, &line.digest, &line.message, &line.results}) {
      const std::size_t end = body.find(column == &line.results ? '\n' : '\t');
      if (end == std::string_view::npos) return malformed_stream("invocation");
      *column = body.substr(0, end);
      body.remove_prefix(end + 1);
    }
  }
  return all;
}

std::string encode_results(const InvocationRecord& record) {
  std::vector<StreamedResult> results;
  if (record.trap != TrapKind::none) {
    const std::string kind(trap_name(record.trap));
    results.push_back({"trap", "", fmt::format("{}: {}", kind, record.trap_what), kind});
  }
  for (const EffectRecord& effect : record.effects)
    if (effect.kind != "failure")
      results.push_back({effect.kind, effect.target, effect.message.text(), effect.message.text()});
  for (const FieldChange& change : record.changes)
    results.push_back({"field", change.path, change.after ? change.after->text : "(removed)",
                       change.after ? change.after->json : ""});
  const auto add_timer = [&](const char* action, const TimerRecord& timer) {
    std::string text = fmt::format("{} at {}", timer.message.text(), time_text(timer.deadline_ns));
    if (timer.period_ns != 0) text += fmt::format(", every {} ns", timer.period_ns);
    results.push_back({"timer", action, text, text});
  };
  for (const TimerRecord& timer : record.timers_set) add_timer("set", timer);
  for (const TimerRecord& timer : record.timers_cancelled) add_timer("cancelled", timer);
  if (record.stopped) results.push_back({"stop", "", "the actor stopped", ""});
  return encode_values(results);
}

std::string encode_forbidden_call(const std::string& report) {
  return encode_values(std::vector{StreamedResult{"forbidden_call", "", report, ""}});
}

Result<std::vector<DifferingResult>> compare_results(std::string_view baseline, std::string_view other) {
  std::vector<StreamedResult> ours;
  std::vector<StreamedResult> theirs;
  if (!baseline.empty()) LOCKSTEP_TRY(decode_values("results", baseline, ours));
  if (!other.empty()) LOCKSTEP_TRY(decode_values("results", other, theirs));
  std::multimap<std::string, const StreamedResult*> unmatched;
  for (const StreamedResult& result : theirs) unmatched.emplace(result[0] + ' ' + result[1], &result);
  std::vector<DifferingResult> differing;
  for (const auto& [kind, name, text, exact] : ours) {
    const auto [match, end] = unmatched.equal_range(kind + ' ' + name);
    if (match == end) {
      differing.push_back({kind, name, text});
      continue;
    }
    const auto& [same_kind, same_name, other_text, other_exact] = *match->second;
    const bool is_abbreviated = text == other_text;
    if (exact != other_exact)
      differing.push_back({kind, name, is_abbreviated ? exact : text, is_abbreviated ? other_exact : other_text});
    unmatched.erase(match);
  }
  for (const auto& [key, result] : unmatched) differing.push_back({(*result)[0], (*result)[1], {}, (*result)[2]});
  return differing;
}

}  // namespace lockstep
