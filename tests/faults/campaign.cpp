// SPDX-License-Identifier: Apache-2.0
#include "tests/faults/campaign.hpp"

#include <fmt/format.h>
#include <unistd.h>

#include <algorithm>
#include <charconv>
#include <chrono>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <string_view>

#include "journal/read/reader.hpp"
#include "journal/repair/inspect.hpp"
#include "journal/repair/repair.hpp"
#include "journal/testing/journal_run.hpp"
#include "journal/write/recovery.hpp"

namespace lockstep::faults {
namespace {

constexpr std::uint64_t failures_shown = 10;
constexpr std::int64_t progress_interval_ns = 200'000'000;

std::int64_t steady_ns() {
  return std::chrono::duration_cast<std::chrono::nanoseconds>(std::chrono::steady_clock::now().time_since_epoch())
      .count();
}

[[noreturn]] void exit_with_usage(const std::string& name, const char* description, int code) {
  fmt::print(code == 0 ? stdout : stderr,
             "usage: {} [--short | --long] [--seed N] [--case N | --part I/N]\n\n{}\n\n  --short     Run a sample of "
             "the cases (default).\n  --long      Run all cases.\n  --seed N    Set the random seed (default 1).\n  "
             "--case N    Run only case N.\n  --part I/N  Run every Nth case, starting with the Ith, to split the work "
             "across N processes.\n",
             name, description);
  std::exit(code);
}

std::optional<std::uint64_t> number_of(std::string_view text) {
  std::uint64_t value = 0;
  const auto [end, error] = std::from_chars(text.data(), text.data() + text.size(), value);
  if (error != std::errc{} || end != text.data() + text.size()) return std::nullopt;
  return value;
}

}  // namespace

Campaign::Campaign(const char* description, int argc, char** argv)
    : program_(argv[0]), started_ns_(steady_ns()), on_terminal_(::isatty(STDERR_FILENO) == 1) {
  name_ = program_.substr(program_.rfind('/') + 1);
  for (int i = 1; i < argc; ++i) {
    const std::string_view argument = argv[i];
    if (argument == "--help" || argument == "-h") exit_with_usage(name_, description, 0);
    if (argument == "--short" || argument == "--long") {
      long_ = argument == "--long";
      continue;
    }
    const std::string_view given = i + 1 < argc ? argv[i + 1] : "";
    if (argument == "--part") {
      const std::size_t slash = given.find('/');
      const auto part = number_of(given.substr(0, slash));
      const auto parts = number_of(slash == std::string_view::npos ? "" : given.substr(slash + 1));
      if (!part || !parts || *part == 0 || *part > *parts) exit_with_usage(name_, description, 2);
      part_ = *part - 1;
      parts_ = *parts;
      ++i;
      continue;
    }
    const auto value = number_of(given);
    if (value && argument == "--seed") seed_ = *value;
    if (value && argument == "--case") only_ = value;
    if (!value || (argument != "--seed" && argument != "--case")) exit_with_usage(name_, description, 2);
    ++i;
  }
}

void Campaign::record_outcome(std::uint64_t number, const Result<std::string>& outcome) {
  show_progress(number);
  if (outcome) {
    ++verdicts_[*outcome];
    return;
  }
  if (++failed_ > failures_shown) return;
  fmt::print(stderr, "{}{} case {}: {}\n  repeat with: {} --seed {}{} --case {}\n", on_terminal_ ? "\r\033[K" : "",
             name_, number, outcome.error().message, program_, seed_, long_ ? " --long" : "", number);
}

void Campaign::show_progress(std::uint64_t number) {
  if (!on_terminal_ || expected_ == 0) return;
  const std::int64_t now_ns = steady_ns();
  if (now_ns - shown_ns_ < progress_interval_ns) return;
  shown_ns_ = now_ns;
  fmt::print(stderr, "\r\033[K{}: {} of {} cases, {} %", name_, number, expected_, number * 100 / expected_);
}

int Campaign::finish() {
  if (on_terminal_ && expected_ != 0) fmt::print(stderr, "\r\033[K");
  std::uint64_t passed = 0;
  std::string tally;
  for (const auto& [verdict, count] : verdicts_) {
    passed += count;
    tally += fmt::format("{}{} {}", tally.empty() ? "" : ", ", count, verdict);
  }
  if (failed_ > failures_shown) fmt::print(stderr, "{}: {} more failures\n", name_, failed_ - failures_shown);
  fmt::print("{}: {} cases passed, {} failed, {:.1f} s, seed {}{}{}\n", name_, passed, failed_,
             static_cast<double>(steady_ns() - started_ns_) / 1e9, seed_, tally.empty() ? "" : ": ", tally);
  return failed_ == 0 && passed > 0 ? 0 : 1;
}

namespace {

constexpr int appended_afterwards = 3;

const char* name_of_code(ErrorCode code) {
  switch (code) {
    case ErrorCode::corrupt:
      return "corrupt";
    case ErrorCode::ambiguous:
      return "ambiguous";
    case ErrorCode::incompatible:
      return "incompatible";
    case ErrorCode::io:
      return "io";
    default:
      return "other";
  }
}

/// Names the most severe journal corruption among `findings`, for example "torn".
std::string verdict_of(const std::vector<Finding>& findings, bool accepted) {
  TailClass worst = TailClass::clean;
  for (const Finding& finding : findings) worst = std::max(worst, finding.tail);
  return std::string(name_of(worst)) + (worst == TailClass::ambiguous && accepted ? ", accepted" : "");
}

/// Checks repair after a failed recovery. Repair must restore all acknowledged batches, or recovery must keep failing.
/// If only the end of the journal is corrupt, truncating it (accept_tail) must let recovery succeed.
Result<std::string> check_repair(MemoryDisk& disk, const Expectations& expected) {
  const auto report = repair_journal(disk, data_directory, false);
  if (!report) return std::string();  // Repair cannot run: the hard state file is missing or files are incompatible.
  const auto again = repair_journal(disk, data_directory, false);
  if (!again || !again->done.empty()) return violation("repair is not idempotent");
  const auto info = inspect_journal(disk, data_directory, InspectDepth::records);
  const bool valid = info && info->valid();
  if (valid) {
    const auto started = recover(disk, {.directory = data_directory, .seed = 93});
    if (!started) return violation("recovery failed after repair: " + started.error().message);
    if (started->position.index < expected.acknowledged)
      return violation(
          fmt::format("repair silently lost acknowledged batches after batch {}", started->position.index));
    LOCKSTEP_TRY(read_all(disk, expected));
    return std::string(", repaired");
  }
  if (const auto started = recover(disk, {.directory = data_directory, .seed = 93}); started)
    return violation("recovery accepted a journal that inspection reports as corrupt");
  if (!report->left.empty()) return std::string();
  const auto accepted = repair_journal(disk, data_directory, true);
  const bool is_content_defect = info && std::ranges::all_of(info->findings, [](const Finding& finding) {
                                   return finding.tail == TailClass::torn || finding.tail == TailClass::ambiguous;
                                 });
  if (!is_content_defect) return std::string();
  if (!accepted) return violation("repair cannot truncate the damaged journal tail: " + accepted.error().message);
  if (const auto started = recover(disk, {.directory = data_directory, .seed = 92}); !started)
    return violation("recovery failed after the tail was truncated: " + started.error().message);
  return std::string(", truncated with accept_tail");
}

Result<std::string> check_rejection(MemoryDisk& disk, const Expectations& expected, const Error& rejection,
                                    const std::vector<Finding>& findings, const MemoryDisk& before) {
  if (!expected.may_reject) return violation("recovery failed after a crash without corruption: " + rejection.message);
  if (rejection.message.find(data_directory) == std::string::npos)
    return violation("recovery error does not name a file: " + rejection.message);
  if (!disk.has_files_of(before)) return violation("failed recovery modified files: " + rejection.message);
  std::string verdict = fmt::format("rejected: {}", name_of_code(rejection.code));
  if (!expected.thorough) return verdict;
  const bool is_content_defect = rejection.code == ErrorCode::corrupt || rejection.code == ErrorCode::ambiguous;
  if (is_content_defect && !findings.empty()) {
    const auto info = inspect_journal(disk, data_directory, InspectDepth::blocks);
    if (info && info->valid())
      return violation("inspection reports a valid journal, but recovery failed: " + rejection.message);
  }
  const auto again = recover(disk, {.directory = data_directory, .accept_tail = expected.accept_tail, .seed = 96});
  if (again || again.error().message != rejection.message)
    return violation("recovery failed, but a retry on the same files did not give the same error");
  const auto remedy = check_repair(disk, expected);
  if (!remedy) return remedy;
  return verdict + *remedy;
}

/// Extends `history`, the expected batch headers, with batches that were appended by the code under test.
Result<void> adopt_unknown_batches(MemoryDisk& disk, std::vector<BatchHeader>& history) {
  auto reader = LOCKSTEP_TRY(JournalReader::open(disk, data_directory, 0));
  for (;;) {
    const auto batch = LOCKSTEP_TRY(reader.next());
    if (!batch) return {};
    if (batch->header->index > history.size()) history.push_back(*batch->header);
  }
}

/// Checks that the recovered journal accepts new batches and keeps them across another restart.
Result<void> check_further_appends(MemoryDisk& disk, Expectations expected, std::uint64_t recovered) {
  if (recovered > expected.history.size()) LOCKSTEP_TRY(adopt_unknown_batches(disk, expected.history));
  {
    auto run = JournalRun::start(disk, data_directory, expected.history, 95);
    if (!run) return violation("recovery succeeded twice, then failed: " + run.error().message);
    if (expected.history.size() != recovered) return violation("repeating recovery changed the journal's last index");
    for (int i = 0; i < appended_afterwards; ++i)
      if (!(*run)->append_random()) return violation("cannot append to the recovered journal");
    if (!(*run)->settle())
      return violation("write to the recovered journal failed: " + (*run)->writer().failure()->message);
  }
  const auto again = recover(disk, {.directory = data_directory, .seed = 94});
  if (!again) return violation("recovery failed after further appends: " + again.error().message);
  if (again->position.index != recovered + appended_afterwards)
    return violation("batches appended after recovery were lost");
  const auto read = LOCKSTEP_TRY(read_all(disk, expected));
  if (read != recovered + appended_afterwards) return violation("reader and recovery disagree on the last index");
  return {};
}

}  // namespace

std::unexpected<Error> violation(std::string what) {
  return fail(ErrorCode::diverged, std::move(what));
}

Result<std::uint64_t> read_all(MemoryDisk& disk, const Expectations& expected) {
  auto reader = JournalReader::open(disk, data_directory, 0);
  if (!reader) return violation("cannot open the recovered journal: " + reader.error().message);
  std::uint64_t last = reader->position().index;
  if (last + 1 > expected.first_index)
    return violation(
        fmt::format("journal starts at batch {}, but batch {} must be retained", last + 1, expected.first_index));
  for (;;) {
    const auto batch = reader->next();
    if (!batch) return violation("cannot read the recovered journal: " + batch.error().message);
    if (!*batch) return last;
    if ((*batch)->header->index != ++last)
      return violation(fmt::format("reader returned a wrong batch after batch {}", last - 1));
    const std::uint64_t appended = expected.history.size();
    const bool known = last <= appended
                           ? std::memcmp((*batch)->header, &expected.history[last - 1], sizeof(BatchHeader)) == 0
                           : last <= appended + expected.unknown_batches;
    if (!known || batch_defect(**batch))
      return violation(fmt::format("batch {} differs from the appended batch", last));
  }
}

Result<std::string> check_restart(MemoryDisk& disk, const Expectations& expected) {
  const MemoryDisk before = disk.copy();
  std::vector<Finding> findings;
  JournalPosition position;
  {
    const auto recovered =
        recover(disk, {.directory = data_directory, .accept_tail = expected.accept_tail, .seed = 99}, &findings);
    if (!recovered) return check_rejection(disk, expected, recovered.error(), findings, before);
    position = recovered->position;
  }
  if (position.index < expected.acknowledged)
    return violation(
        fmt::format("silent data loss: {} batches acknowledged, {} recovered", expected.acknowledged, position.index));
  if (position.index > expected.history.size() + expected.unknown_batches)
    return violation(
        fmt::format("only {} batches were appended, but recovery found {}", expected.history.size(), position.index));
  const auto read = LOCKSTEP_TRY(read_all(disk, expected));
  if (read != position.index)
    return violation(fmt::format("{} batches were recovered, but the reader returned {}", position.index, read));
  std::vector<Finding> second_findings;
  {
    const auto second = recover(disk, {.directory = data_directory, .seed = 98}, &second_findings);
    if (!second) return violation("recovery succeeded once, then failed: " + second.error().message);
    if (second->position != position) return violation("repeating recovery changed the journal's end position");
  }
  if (expected.thorough) LOCKSTEP_TRY(check_further_appends(disk, expected, position.index));
  return verdict_of(findings, expected.accept_tail);
}

}  // namespace lockstep::faults
