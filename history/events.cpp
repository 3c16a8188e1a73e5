// SPDX-License-Identifier: Apache-2.0
#include "history/events.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <array>
#include <map>
#include <nlohmann/json.hpp>
#include <set>

#include "journal/read/reader.hpp"
#include "journal/repair/skips.hpp"
#include "replay/core/actor_names.hpp"
#include "replay/core/breaks.hpp"
#include "replay/core/record_printer.hpp"

namespace lockstep {
namespace {

using EventKind = HistoryEvent::Kind;

constexpr std::array event_kind_names{"gap", "release", "skip", "break"};

std::vector<HistoryEvent> in_order(std::vector<HistoryEvent> events) {
  std::ranges::stable_sort(events, {}, [](const HistoryEvent& each) { return std::pair(each.first_seq, each.kind); });
  return events;
}

HistoryEvent release_event(std::uint64_t number, const Position& start, const std::string& details) {
  return {.kind = EventKind::release,
          .first_seq = start.seq,
          .last_seq = start.seq,
          .time_ns = start.time_ns,
          .text = fmt::format("release {} runs from seq {}{}", number, start.seq + 1, details),
          .release = static_cast<std::uint32_t>(number)};
}

std::string executable_text(History& history, const Release& release) {
  const std::uint32_t number = release.genesis.executable_number();
  const std::string rollback =
      number == release.genesis.release ? "" : fmt::format(", as a return to release {}", number);

  const auto local = history.executables().choose_local(release);
  if (local && *local != nullptr) return fmt::format("{}; its executable is {}", rollback, (*local)->file.path());
  const std::string untrusted = history.executables().untrusted_name(release);
  if (!untrusted.empty()) return fmt::format("{}; its executable {} came with the data", rollback, untrusted);
  return rollback + "; no executable is known for it";
}

/// Reads the skipped batches in one pass, because a history may have thousands.
Result<void> add_skips(const DataDirectory& directory, std::vector<HistoryEvent>& events) {
  const Skips skips = LOCKSTEP_TRY(read_skips(directory.disk(), directory.path()));
  std::optional<JournalReader> reader;
  BatchHeader header;
  std::optional<DataDirectory> names;
  std::uint32_t named_release = 0;

  for (const Skip& skip : skips.all) {
    const std::uint64_t batch = skip.invocation.batch;
    if (batch <= directory.first().batch || batch > directory.last().batch) continue;
    if (!reader) reader.emplace(LOCKSTEP_TRY(JournalReader::open(directory.disk(), directory.path(), batch)));
    while (header.index < batch) {
      const auto next = LOCKSTEP_TRY(reader->next());
      if (!next) return {};
      header = *next->header;
    }

    const Release& release = directory.release_at(batch);
    if (!names || named_release != release.genesis.release) names = LOCKSTEP_TRY(directory.with_names_of(release));
    named_release = release.genesis.release;

    const std::string actor = actor_type_name(names->manifest(), skip.actor_type);
    const std::uint64_t last_seq = position_after(header).seq;
    events.push_back({.kind = EventKind::skip,
                      .first_seq = std::min(header.first_seq, last_seq),
                      .last_seq = last_seq,
                      .time_ns = header.first_time_ns,
                      .text = fmt::format("invocation {}{} crashed, and was skipped, at seq {}", skip.invocation.text(),
                                          skip.has_only_id() ? "" : " of " + actor, last_seq),
                      .invocation = skip.invocation.text(),
                      .ordered_by = skip.ordered_by});
  }
  return {};
}

/// Looks for the record of a break. Only the batches of elections and checkpoints lie between it and its range.
OperatorName find_operator_of(const DataDirectory& directory, const HistoryBreak& range) {
  constexpr int max_batches = 1000;
  auto reader = JournalReader::open(directory.disk(), directory.path(), range.last_batch + 1);

  for (int i = 0; reader && i < max_batches; ++i) {
    const auto batch = reader->next().value_or(std::nullopt);
    if (!batch) break;

    for (RecordCursor records(batch->payload); const auto record = records.next();)
      if (break_in(*record) == range) return operator_of(*record);
  }
  return {};
}

}  // namespace

std::string HistoryEvent::line() const {
  return fmt::format("{:11}{}{}", event_kind_names[std::to_underlying(kind)], text,
                     ordered_by.exists() ? fmt::format(" (operator {})", ordered_by.text()) : "");
}

void to_json(nlohmann::json& out, const HistoryEvent& event) {
  out = {{"kind", event_kind_names[std::to_underlying(event.kind)]},
         {"first_seq", event.first_seq},
         {"last_seq", event.last_seq},
         {"text", with_backup_locations(event.text)}};
  if (event.time_ns != 0) out["time"] = time_text(event.time_ns);
  if (event.kind == EventKind::release) out["release"] = event.release;
  if (event.kind == EventKind::skip) out["invocation"] = event.invocation;
  if (event.ordered_by.exists()) out["operator"] = event.ordered_by.text();
}

Result<std::vector<HistoryEvent>> list_events(History& history) {
  const DataDirectory& directory = history.directory();
  const Position& first = directory.first();
  std::vector<HistoryEvent> events;
  if (first.seq != 0)
    events.push_back({EventKind::gap, 1, first.seq, 0, fmt::format("this copy cannot replay seq 1 to {}", first.seq)});

  for (const Release& release : directory.releases()) {
    const Position start = release.first_batch() > first.batch ? Position::after(release.start->position) : first;
    events.push_back(release_event(release.genesis.release, start, executable_text(history, release)));
    if (release.start) events.back().ordered_by = release.start->ordered_by;
  }
  LOCKSTEP_TRY(add_skips(directory, events));

  const auto breaks = LOCKSTEP_TRY(find_breaks(directory, first.batch + 1, directory.last().batch));
  for (const KnownBreak& known : breaks) {
    const Position start = directory.after_batch(known.range.equal_batch + 1).value_or(first);
    const Position end = directory.after_batch(known.range.last_batch).value_or(directory.last());
    const std::uint64_t first_seq = known.range.equal_seq + 1;
    events.push_back({EventKind::history_break, first_seq, std::max(first_seq, end.seq), start.time_ns,
                      known.is_fence ? known.text() : known.range.text()});
    if (!known.is_fence) events.back().ordered_by = find_operator_of(directory, known.range);
  }
  return in_order(std::move(events));
}

std::vector<HistoryEvent> list_events(const Backup& backup) {
  using enum BackupObject::Kind;
  const std::vector<Backup::Range> ranges = backup.ranges();
  const Position first = ranges.empty() ? Position{} : ranges.front().first;
  std::vector<HistoryEvent> events;
  for (std::size_t i = 1; i < ranges.size(); ++i) {
    const Position& before = ranges[i - 1].last;
    const std::uint64_t last_seq = ranges[i].first.seq;
    events.push_back({EventKind::gap, before.seq + 1, last_seq, before.time_ns,
                      fmt::format("the backup cannot replay seq {} to {}", before.seq + 1, last_seq)});
  }

  std::map<std::uint64_t, Position> starts;
  std::set<std::uint64_t> executables;
  std::set<std::string> listed;
  for (const BackupObject& each : backup.attachments()) {
    if (each.is_intact(executable)) executables.insert(each.label_number());
    if (each.is_intact(executable) && each.first_batch <= first.batch + 1) starts.emplace(each.label_number(), first);
    if (each.kind == executable || each.last.batch > backup.end().batch || !listed.insert(each.label).second) continue;

    if (each.kind == release) starts[each.label_number()] = each.last.batch > first.batch ? each.last : first;
    if (each.kind == skip)
      events.push_back({EventKind::skip, each.last.seq, each.last.seq, each.last.time_ns,
                        fmt::format("invocation {} crashed, and was skipped, at seq {}", each.label, each.last.seq), 0,
                        each.label});
    if (each.kind == history_break)
      events.push_back(
          {EventKind::history_break, each.label_number() + 1, each.last.seq - 1, 0, each.marked_break().text()});
  }

  for (const auto& [number, start] : starts)
    events.push_back(release_event(
        number, start,
        executables.contains(number) ? "; the backup has its executable" : "; the backup lacks its executable"));
  return in_order(std::move(events));
}

}  // namespace lockstep
