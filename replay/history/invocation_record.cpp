// SPDX-License-Identifier: Apache-2.0
#include "replay/history/invocation_record.hpp"

#include <fmt/format.h>

#include <nlohmann/json.hpp>
#include <utility>

#include "replay/record_printer.hpp"
#include "runtime/core/frames.hpp"

namespace lockstep {
namespace {

std::string timer_record_text(const char* verb, const TimerRecord& timer) {
  return fmt::format("{} timer {} for {}{}", verb, timer.message.text(), time_text(timer.deadline_ns),
                     timer.period_ns == 0 ? "" : ", every " + period_text(timer.period_ns));
}

}  // namespace

const char* invocation_kind_name(InvocationKind kind) {
  constexpr const char* names[] = {"request", "message", "timer", "answered", "failed", "query"};
  return names[std::to_underlying(kind)];
}

std::string FieldChange::text() const {
  return fmt::format("{}: {} -> {}", path, before ? before->text : "none", after ? after->text : "none");
}

std::string EffectRecord::text() const {
  if (kind == "failure") return "report the trap to " + (target.empty() ? "the client" : target);
  return fmt::format("{} {}{}", kind, message.text(), target.empty() ? "" : " to " + target);
}

std::string InvocationRecord::cause_text() const {
  const std::string client = principal == anonymous ? "" : fmt::format(", principal {}", principal);
  if (!request) return "timer at " + time_text(time_ns) + client;
  const std::string text = fmt::format("seq {} at {}{}", request->seq, time_text(time_ns), client);
  return is_durable(request->session) && !is_keyed(request->session)
             ? fmt::format("{}, session {}, request {}", text, request->session, request->number)
             : text;
}

std::string InvocationRecord::heading() const {
  const std::string reason = kind == InvocationKind::failed ? fmt::format(" ({})", trap_name(call_failure)) : "";
  return fmt::format("{} {} {} {}{}", id.text(), actor, invocation_kind_name(kind), message.text(), reason);
}

std::vector<std::string> InvocationRecord::lines(std::size_t max_changes) const {
  std::vector<std::string> result;
  if (created) result.emplace_back("create the actor");
  for (const std::string& line : log) result.push_back("log: " + line);
  for (std::size_t i = 0; i < changes.size() && i < max_changes; ++i) result.push_back(changes[i].text());
  if (changes.size() > max_changes) result.push_back("and " + pluralize(changes.size() - max_changes, "more change"));
  for (const TimerRecord& timer : timers_cancelled) result.push_back(timer_record_text("cancel", timer));
  for (const TimerRecord& timer : timers_set) result.push_back(timer_record_text("set", timer));
  if (trap != TrapKind::none)
    result.push_back(fmt::format("TRAP {}: {}", trap_name(trap), trap_what.empty() ? trap_text(trap) : trap_what));
  for (const EffectRecord& effect : effects) result.push_back(effect.text());
  if (stopped) result.emplace_back("stop the actor");
  return result;
}

void to_json(nlohmann::json& out, const DecodedMessage& message) {
  out["type"] = message.type;
  if (!message.json.empty()) out["fields"] = nlohmann::json::parse(message.json);
}

void to_json(nlohmann::json& out, const FieldChange& change) {
  out["path"] = change.path;
  if (change.before) out["before"] = nlohmann::json::parse(change.before->json);
  if (change.after) out["after"] = nlohmann::json::parse(change.after->json);
  if (change.before) out["before_text"] = change.before->text;
  if (change.after) out["after_text"] = change.after->text;
}

void to_json(nlohmann::json& out, const EffectRecord& effect) {
  out = {{"kind", effect.kind}, {"message", effect.message}};
  if (!effect.target.empty()) out["target"] = effect.target;
}

void to_json(nlohmann::json& out, const TimerRecord& timer) {
  out = {{"id", timer.id},
         {"deadline", time_text(timer.deadline_ns)},
         {"period_ns", timer.period_ns},
         {"message", timer.message}};
}

void to_json(nlohmann::json& out, const InvocationRecord& record) {
  out = {{"id", record.id.text()},    {"kind", invocation_kind_name(record.kind)},
         {"round", record.round},     {"time", time_text(record.time_ns)},
         {"actor", record.actor},     {"message", record.message},
         {"changes", record.changes}, {"effects", record.effects}};
  if (record.parent) out["parent"] = record.parent->text();
  if (const auto& request = record.request)
    out["request"] = {{"seq", request->seq}, {"session", request->session}, {"number", request->number}};
  if (record.principal != anonymous) out["principal"] = record.principal;
  if (!record.sender.empty()) out["sender"] = record.sender;
  if (record.call_failure != TrapKind::none) out["call_failure"] = trap_name(record.call_failure);
  if (!record.timers_set.empty()) out["timers_set"] = record.timers_set;
  if (!record.timers_cancelled.empty()) out["timers_cancelled"] = record.timers_cancelled;
  if (!record.log.empty()) out["log"] = record.log;
  if (record.trap != TrapKind::none) out["trap"] = {{"kind", trap_name(record.trap)}, {"what", record.trap_what}};
  if (record.created) out["created"] = true;
  if (record.stopped) out["stopped"] = true;
}

}  // namespace lockstep
