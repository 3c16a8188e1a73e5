// SPDX-License-Identifier: Apache-2.0
#include "replay/core/record_printer.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstring>
#include <ctime>
#include <nlohmann/json.hpp>
#include <string_view>
#include <utility>

#include "base/json_text.hpp"
#include "base/text.hpp"
#include "control_generated.h"
#include "journal/repair/skips.hpp"
#include "lockstep/detail/message.hpp"
#include "lockstep/detail/timers.hpp"
#include "lockstep/time.hpp"
#include "replay/core/position.hpp"
#include "runtime/core/blocked_principals.hpp"
#include "runtime/core/checkpoint.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/core/upgrade_record.hpp"
#include "runtime/crash/skip_policy.hpp"
#include "runtime/executor/diagnostics/lost_messages.hpp"

namespace lockstep {

std::string time_text(std::int64_t time_ns) {
  return format_time(Time(Duration(time_ns)));
}

std::string period_text(std::int64_t period_ns) {
  constexpr std::pair<std::int64_t, const char*> units[] = {
      {3'600'000'000'000, "h"}, {60'000'000'000, "min"}, {1'000'000'000, "s"}, {1'000'000, "ms"}, {1'000, "us"}};
  for (const auto& [unit_ns, name] : units) {
    if (period_ns % unit_ns == 0) return fmt::format("{}{}", period_ns / unit_ns, name);
  }
  return fmt::format("{}ns", period_ns);
}

std::string timer_text(std::int64_t deadline_ns, std::int64_t period_ns, std::string_view preposition) {
  if (const std::uint64_t session = TimerSlot::session_of_period(period_ns))
    return fmt::format("{} the end of session {}", preposition, session);
  return fmt::format("{} {}{}", preposition, time_text(deadline_ns),
                     period_ns == 0 ? "" : ", every " + period_text(period_ns));
}

namespace {

/// Returns the name of a control record kind, or "" for a message.
std::string kind_name(RecordKind kind) {
  switch (kind) {
    case RecordKind::message:
      return {};
    case RecordKind::genesis:
      return "genesis";
    case RecordKind::session_open:
      return "session_open";
    case RecordKind::session_close:
      return "session_close";
    case RecordKind::skip:
      return "skip";
    case RecordKind::retry:
      return "retry";
    case RecordKind::no_op:
      return "barrier";  // Scripts compare this name in JSON output.
    case RecordKind::membership:
      return "membership";
    case RecordKind::freeze:
      return "freeze";
    case RecordKind::activate:
      return "activate";
    case RecordKind::abandon:
      return "abandon";
    case RecordKind::checkpoint:
      return "checkpoint";
    case RecordKind::lookup:
      return "lookup";
    case RecordKind::resolve:
      return "resolve";
    case RecordKind::batch_limits:
      return "batch_limits";
    case RecordKind::unban:
      return "unban";
    case RecordKind::history_break:
      return "break";
    case RecordKind::block:
      return "block";
    case RecordKind::unblock:
      return "unblock";
    case RecordKind::compact:
      return "compact";
    case RecordKind::dismiss:
      return "dismiss";
  }
  return {};
}

bool is_internal_record(RecordKind kind) {
  using enum RecordKind;
  constexpr RecordKind kinds[] = {genesis, session_open, session_close, no_op,        membership,
                                  freeze,  checkpoint,   lookup,        batch_limits, retry};
  return std::ranges::contains(kinds, kind);
}

nlohmann::json genesis_fields(const Genesis& genesis) {
  nlohmann::json fields{{"application", fmt::format("{:016x}", genesis.application)},
                        {"cluster_seed", genesis.cluster_seed}};
  for (const LimitField& field : limit_fields()) fields[field.name] = field.get(genesis);
  return fields;
}

nlohmann::json upgrade_fields(RecordKind kind, const UpgradeRecord& upgrade) {
  nlohmann::json fields{{"from_release", upgrade.from.release}, {"to_release", upgrade.to.release}};
  if (kind == RecordKind::abandon) fields["reason"] = upgrade.reason;
  if (kind == RecordKind::activate)
    fields.update({{"old_root", upgrade.old_root.hex()},
                   {"new_root", upgrade.new_root.hex()},
                   {"genesis", genesis_fields(upgrade.to)}});
  return fields;
}

nlohmann::json membership_fields(const control::Membership& membership) {
  nlohmann::json fields{{"members", nlohmann::json::array()}};
  if (membership.members() == nullptr) return fields;
  for (const control::Member* member : *membership.members())
    fields["members"].push_back({{"id", member->id()},
                                 {"address", flatbuffers::GetString(member->address())},
                                 {"role", control::EnumNameMemberRole(member->role())}});
  return fields;
}

/// Returns the fields of a control record, or null if its payload is invalid.
nlohmann::json control_fields(const RecordView& record) {
  const RecordKind kind = record.header->kind;
  const auto payload = record.payload;
  if (kind == RecordKind::genesis) {
    const auto genesis = decode_genesis(payload);
    if (genesis) return genesis_fields(*genesis);
  }

  if (kind == RecordKind::session_open && verify<control::SessionOpen>(payload)) {  // Never print the session secret.
    const bool resumes = !record.header->requester.is_none();
    return {{"session", resumes ? record.header->requester.session() : record.header->seq}, {"resumes", resumes}};
  }
  if (kind == RecordKind::session_close && verify<control::SessionClose>(payload)) {
    const auto& close = decode<control::SessionClose>(payload.data());
    return {{"session", record.header->requester.session()},
            {"reason", control::EnumNameCloseReason(close.reason())},
            {"last_activity_ns", close.last_activity_ns()}};
  }

  if (kind == RecordKind::membership && verify<control::Membership>(payload))
    return membership_fields(decode<control::Membership>(payload.data()));
  if (kind == RecordKind::resolve && verify<control::Resolve>(payload)) {
    const auto& resolve = decode<control::Resolve>(payload.data());
    return {{"call", resolve.call()}, {"resolution", control::EnumNameResolution(resolve.resolution())}};
  }

  if (kind == RecordKind::batch_limits) {
    nlohmann::json handlers = nlohmann::json::array();
    std::vector<HandlerBan> bans;
    HandlerBan::decode_all(record.header->key, payload, bans);
    for (const HandlerBan& ban : bans)
      handlers.push_back({{"actor_type", ban.actor_type},
                          {"message_type", ban.message_type},
                          {"first_key", ban.first_key},
                          {"last_key", ban.last_key},
                          {"kinds", ban.kinds}});
    return {{"handlers", handlers}};
  }

  if (const auto found = break_in(record); found && kind != RecordKind::skip) return *found;
  if (const auto order = BlockOrder::of(record)) return {{"principal", order->principal}};
  if (const auto cause = unbanned_by(record)) return {{"invocation", cause->text()}};
  if (kind == RecordKind::checkpoint && payload.size() > 1)
    return {{"saves_objects", true}, {"rehashed_types", rehashed_types(payload)}};
  if (const auto seen = dismissed_by(record)) return {{"invocation", seen->text()}};
  if (kind == RecordKind::checkpoint && !payload.empty()) return {{"saves_objects", true}};
  if (kind == RecordKind::checkpoint || kind == RecordKind::lookup || kind == RecordKind::compact ||
      kind == RecordKind::retry)
    return nlohmann::json::object();

  if (std::uint64_t term = 0; kind == RecordKind::no_op && payload.size() == sizeof term) {
    std::memcpy(&term, payload.data(), sizeof term);
    return {{"term", term}};
  }
  if (kind == RecordKind::freeze || kind == RecordKind::activate || kind == RecordKind::abandon) {
    if (const auto upgrade = decode_upgrade(payload)) return upgrade_fields(kind, *upgrade);
  }

  if (const auto skip = skipped_by(record)) {
    nlohmann::json fields{{"invocation", skip->invocation.text()}};
    if (!skip->has_only_id()) fields.update({{"last_batch", skip->last_batch}, {"effect", effect_of(*skip)}});
    if (skip->history_break.exists()) fields["break"] = skip->history_break;
    return fields;
  }
  return nullptr;
}

/// Returns the case-insensitive edit distance. Ignores the namespace of `name` if `wanted` has none.
std::size_t spelling_distance(std::string_view wanted, std::string_view name) {
  const auto lower = [](char c) { return c >= 'A' && c <= 'Z' ? static_cast<char>(c - 'A' + 'a') : c; };
  if (const auto dot = name.rfind('.'); dot != std::string_view::npos && wanted.find('.') == std::string_view::npos)
    name.remove_prefix(dot + 1);
  std::vector<std::size_t> row(name.size() + 1);
  for (std::size_t j = 0; j < row.size(); ++j) row[j] = j;
  for (std::size_t i = 1; i <= wanted.size(); ++i) {
    std::size_t diagonal = std::exchange(row[0], i);
    for (std::size_t j = 1; j < row.size(); ++j) {
      const std::size_t changed = diagonal + (lower(wanted[i - 1]) == lower(name[j - 1]) ? 0 : 1);
      diagonal = row[j];
      row[j] = std::min({row[j] + 1, row[j - 1] + 1, changed});
    }
  }
  return row.back();
}

std::string similar_names(std::string_view wanted, std::vector<std::string> names) {
  constexpr std::size_t shown = 5;
  std::ranges::sort(names, {},
                    [&](const std::string& name) { return std::pair(spelling_distance(wanted, name), name); });
  names.resize(std::min(names.size(), shown));
  return join(names, ", ");
}

/// Returns the same text for equal decimals, times and durations, so that "1.50" equals "1.5".
std::string canonical_value(std::string_view text) {
  if (const std::optional<Time> time = parse_time(text)) return format_time(*time);
  if (const std::optional<Duration> duration = parse_duration(text)) return format_duration(*duration);
  if (std::ranges::count(text, '.') != 1 || text.find_first_not_of("-.0123456789") != text.npos)
    return std::string(text);

  text = text.substr(0, text.find_last_not_of('0') + 1);
  return std::string(text.ends_with('.') ? text.substr(0, text.size() - 1) : text);
}

bool has_field(const nlohmann::json& value, bool is_named, const std::string& name, std::string_view wanted) {
  if (!value.is_structured())
    return is_named && canonical_value(value.is_string() ? value.get<std::string>() : json_text(value)) == wanted;
  for (const auto& part : value.items())
    if (has_field(part.value(), value.is_array() ? is_named : part.key() == name, name, wanted)) return true;
  return false;
}

}  // namespace

void RecordPrinter::use_schema(const JournalReader& reader, std::uint64_t schema_id) {
  if (schema_id == schema_id_) return;
  schema_id_ = schema_id;
  decoder_.reset();
  const auto schema = reader.schema(schema_id);
  if (schema.empty()) return;
  if (auto loaded = MessageDecoder::from_schema(schema)) {
    decoder_ = std::move(*loaded);
    manifest_ = Manifest::decode(schema).value();
    learn_names();
  } else {
    fmt::print(stderr, "note: messages are shown without their fields: {}\n", loaded.error().message);
  }
}

void RecordPrinter::learn_names() {
  for (std::string& name : decoder_->names()) types_.emplace(std::move(name), "is not a request");
  for (const auto& [key, value] : manifest_.properties()) {
    const auto name_after = [&](std::string_view mark) {
      return key.contains(mark) ? key.substr(key.find(mark) + mark.size()) : "";
    };
    if (const std::string field = name_after(": field "); !field.empty()) field_names_.insert(field);
    const std::string message = name_after(": message ");
    if (message.empty() || types_[message].empty()) continue;
    types_[message] = value.contains("query")        ? "is a query"
                      : value.starts_with("Accepts") ? ""
                                                     : "is sent only by actors";
  }
}

Result<void> RecordPrinter::check_filter() const {
  for (const auto& [name, value] : filter_.fields)
    if (!field_names_.contains(name))
      return fail(ErrorCode::usage, fmt::format("no message in this journal has a field '{}'; similar fields: {}", name,
                                                similar_names(name, {field_names_.begin(), field_names_.end()})));

  std::map<std::string, std::string> types = types_;
  for (const RecordKind kind :
       {RecordKind::genesis,      RecordKind::session_open, RecordKind::session_close, RecordKind::skip,
        RecordKind::no_op,        RecordKind::membership,   RecordKind::freeze,        RecordKind::activate,
        RecordKind::abandon,      RecordKind::checkpoint,   RecordKind::lookup,        RecordKind::resolve,
        RecordKind::batch_limits, RecordKind::unban,        RecordKind::history_break, RecordKind::block,
        RecordKind::unblock,      RecordKind::compact,      RecordKind::dismiss,       RecordKind::retry})
    types[kind_name(kind)] = "";

  std::vector<std::string> names, reasons;
  for (const auto& [name, reason] : types) {
    names.push_back(name);
    if (!name.contains(filter_.type)) continue;
    if (reason.empty()) return {};
    reasons.push_back(fmt::format("{} {}", name, reason));
  }

  if (reasons.empty())
    return fail(ErrorCode::usage, fmt::format("no type in this journal matches '{}'; similar types: {}", filter_.type,
                                              similar_names(filter_.type, names)));
  return fail(
      ErrorCode::usage,
      fmt::format("{}, and the journal holds only the requests of clients; `replay trace A..B` shows the messages "
                  "and replies that they caused",
                  join(reasons, ", ")));
}

std::string RecordPrinter::type_of(const RecordHeader& header) const {
  std::string name = kind_name(header.kind);
  if (name.empty() && decoder_) name = decoder_->name(header.message_type);
  return name.empty() ? fmt::format("{:08x}", header.message_type) : name;
}

Result<std::string> RecordPrinter::body_of(const RecordView& record) const {
  if (record.header->kind == RecordKind::message)
    return decoder_ ? decoder_->json(record.header->message_type, record.payload) : "null";
  const nlohmann::json fields = control_fields(record);
  if (fields.is_null()) return fail(ErrorCode::corrupt, "the payload is not a valid control record");
  return json_text(fields);
}

bool RecordPrinter::matches(const RecordView& record) const {
  const RecordHeader& header = *record.header;
  if (filter_.hides_internal && is_internal_record(header.kind)) return false;
  if (!filter_.actors.contains(record_target(header))) return false;
  if (!filter_.type.empty() && !type_of(header).contains(filter_.type)) return false;
  if (filter_.principal && (header.actor_type == 0 || record.prefix().principal != filter_.principal)) return false;
  if (filter_.predicate && !filter_.predicate(record)) return false;
  if (filter_.fields.empty()) return true;
  const auto body = body_of(record);
  if (!body) return true;  // print() reports the corruption.
  return std::ranges::all_of(filter_.fields, [&](const auto& field) {
    const std::string wanted = canonical_value(field.second);
    // Parsing is slow, so first look for the start of the value in the text.
    const auto plain_end = std::ranges::find_if_not(wanted, [](unsigned char c) { return std::isalnum(c) != 0; });
    return body->contains(std::string_view(wanted.begin(), plain_end)) &&
           has_field(parse_json(*body), false, field.first, wanted);
  });
}

bool RecordPrinter::print(const RecordView& record, std::uint64_t batch) const {
  const RecordHeader& header = *record.header;
  const bool has_actor = header.actor_type != 0;
  const auto decoded = body_of(record);
  const std::string body = decoded ? *decoded : json_text(decoded.error().message);
  const OperatorName ordered_by = operator_of(record);
  const Principal principal = ordered_by.exists() ? anonymous : record.prefix().principal;

  if (json_) {
    using nlohmann::json;
    fmt::print("{}\n",
               json_object_text(
                   {{"schema", "lockstep.msg/1"},
                    {"seq", header.seq},
                    {"batch", batch},
                    {"time_ns", header.timestamp_ns},
                    {"actor_type", has_actor ? json(actor_type_name(manifest_, header.actor_type)) : json()},
                    {"key", header.key_units != 0 ? json(record_target(header).string_key.view()) : json(header.key)},
                    {"session", header.requester.bits()},
                    {"request", header.request},
                    {"principal", principal},
                    {"operator", ordered_by.exists() ? json(ordered_by.text()) : json()},
                    {"type", type_of(header)},
                    {"body", verbatim_json(body)}}));
  } else {
    fmt::print("{:>10}  {}  {:<16}  {:<16}  {}{}{}\n", header.seq, time_text(header.timestamp_ns),
               has_actor ? actor_name(manifest_, record_target(*record.header)) : "-", type_of(header), body,
               principal == anonymous ? "" : fmt::format("  principal {}", principal),
               ordered_by.exists() ? "  operator " + ordered_by.text() : "");
  }
  return decoded.has_value();
}

}  // namespace lockstep
