// SPDX-License-Identifier: Apache-2.0
#include "history/history.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <bit>
#include <cerrno>
#include <cstdlib>
#include <filesystem>
#include <nlohmann/json.hpp>
#include <ranges>

#include "base/json_text.hpp"
#include "base/text.hpp"
#include "history/boundary_states.hpp"
#include "journal/disk/file_contents.hpp"
#include "journal/format/hash_log.hpp"
#include "replay/core/breaks.hpp"
#include "replay/debugger/doubted_requests.hpp"

namespace lockstep {
namespace {

constexpr const char* delegation_variable = "LOCKSTEP_DELEGATION";
constexpr const char* unreproduced_break = "no replay reproduces the state that was confirmed in a break";

std::string absolute_path(const std::string& path) {
  std::error_code ignored;
  return std::filesystem::weakly_canonical(std::filesystem::absolute(path, ignored), ignored);
}

/// Adds `gap`, or extends the last one if that ends right before it for the same reason.
void add_left_out(std::vector<LeftOut>& all, LeftOut gap) {
  if (gap.first_seq > gap.last_seq) return;
  if (all.empty() || all.back().last_seq + 1 != gap.first_seq || all.back().reason != gap.reason)
    return all.push_back(std::move(gap));
  all.back().last_seq = gap.last_seq;
}

/// Keeps the worse verdict. Of two equal ones, a failure keeps the earlier and a success the later.
void add_verification(Verification& whole, const Verification& next) {
  using enum Verification::Verdict;
  whole.compared += next.compared;
  whole.not_recorded += next.not_recorded;
  if (whole.verdict == equal) whole.equal_up_to_batch = next.equal_up_to_batch;
  if (whole.verdict == diverged || (whole.verdict == incomplete && next.verdict != diverged)) return;

  whole.verdict = next.verdict;
  whole.reason = next.reason;
}

}  // namespace

HistorySpan HistorySpan::between(const Position& after, const Position& last) {
  return {std::min(after.completed_batch() + 1, last.batch), last.batch, after.seq + 1, last.seq};
}

HistorySpan HistorySpan::at(const Position& position) {
  return {position.batch, position.batch, position.seq, position.seq};
}

Result<std::pair<Position, Position>> resolve_range(const DataDirectory& directory, const std::string& from,
                                                    const std::string& to) {
  const Position after = LOCKSTEP_TRY(directory.resolve_before(from));
  const Position last = LOCKSTEP_TRY(directory.resolve(to));
  if (last.batch < after.batch || last.seq < after.seq)
    return fail(ErrorCode::usage, "--from must not be later than --to");
  return std::pair(after, last);
}

std::vector<std::string> without_option(std::vector<std::string> arguments, std::string_view name) {
  for (auto word = arguments.begin(); word != arguments.end() && *word != "--";) {
    const bool has_own_value = *word == name && std::next(word) != arguments.end();
    const bool is_option = std::string_view(*word).substr(0, word->find('=')) == name;
    word = is_option ? arguments.erase(word, word + (has_own_value ? 2 : 1)) : std::next(word);
  }
  return arguments;
}

std::vector<std::string> with_option(std::vector<std::string> arguments, const std::string& option) {
  arguments = without_option(std::move(arguments), option.substr(0, option.find('=')));
  arguments.insert(std::ranges::find(arguments, "--"), option);
  return arguments;
}

std::string carried_executable_name(const Release& release) {
  return fmt::format("executable-{}", release.genesis.release);
}

Result<std::unique_ptr<History>> History::open(const std::string& location, const BackupPart& wanted,
                                               HistoryOptions options, Backup::OnProgress on_fetch) {
  std::unique_ptr<History> history(new History(std::move(options)));
  std::string path = location;
  LOCKSTEP_TRY(fetch_if_backup(path, wanted, std::move(on_fetch)));
  history->location_ = with_backup_locations(path);

  const auto started = LOCKSTEP_TRY(DataDirectory::open_started(history->disk_, path));
  DataDirectory& directory = history->directory_.emplace(LOCKSTEP_TRY(started.before_pending_upgrade()));
  directory.find_first_states_with([self = history.get()](const Release& release) -> Result<std::string> {
    auto file = self->first_state(release);
    if (file) return file;
    return fail(file.error().code, fmt::format("{}: release {} has no state before its first snapshot, because {}",
                                               self->location_, release.genesis.release, file.error().message));
  });

  history->read_delegation();
  history->executables_.emplace(
      directory, Executables::Sources{.application = history->options_.application,
                                      .choices = history->delegation_.choices,
                                      .own_release = history->delegation_.release,
                                      .asks_for_consent = history->options_.asks_for_consent,
                                      .carried = history->carried_executables(),
                                      .private_directory = std::bind_front(&History::scratch, history.get())});
  return history;
}

std::string History::command(std::string_view arguments) const {
  const auto& [releases, trusted, program_file] = delegation_.choices;
  std::string text = fmt::format("{} {}", shell_word(program()), arguments);
  if (!releases.empty()) text += " --releases " + shell_word(releases);
  if (!trusted.empty()) text += " --trust " + shell_word(join(trusted, ","));
  return text + " --data " + shell_word(location_);
}

// Delegation.

void History::read_delegation() {
  std::error_code ignored;
  const std::string own_file = std::filesystem::read_symlink("/proc/self/exe", ignored);
  delegation_ = {.path = absolute_path(directory_->path()),
                 .release = options_.part,
                 .scratch = options_.states,
                 .program = program_invocation_name,
                 .choices = {options_.releases, options_.trusted, own_file}};

  const char* const text = std::getenv(delegation_variable);
  const nlohmann::json parent = parse_json(text != nullptr ? text : "");
  if (!parent.is_object()) return;
  delegation_.program = parent.value("program", delegation_.program);
  delegation_.choices = {parent.value("releases", ""), parent.value("trusted", std::vector<std::string>()),
                         parent.value("program_file", "")};

  // A command may open further histories. An executable of version 0.6 passes the variable on unchanged.
  if (parent.value("path", "") != delegation_.path || is_delegate()) return;
  delegation_.release = parent.value("release", std::uint32_t{0});
  delegation_.scratch = parent.value("scratch", "");
}

Result<std::string> History::delegation_text(const Release& release) {
  const std::string shared = LOCKSTEP_TRY(scratch());
  return json_text({{"path", delegation_.path},
                    {"release", release.genesis.release},
                    {"scratch", shared},
                    {"program", delegation_.program},
                    {"releases", delegation_.choices.releases},
                    {"trusted", delegation_.choices.trusted},
                    {"program_file", delegation_.choices.program_file}});
}

Result<std::string> History::scratch() {
  if (delegation_.scratch.empty())
    delegation_.scratch = scratch_.emplace(LOCKSTEP_TRY(TemporaryDirectory::create("lockstep-releases"))).path();
  return delegation_.scratch;
}

bool History::needs_runner() {
  if (is_delegate()) return false;
  return directory_->releases().size() > 1 || !runs_here(directory_->last()).value_or(false);
}

Result<Release> History::own_release() const {
  if (!is_delegate()) return directory_->release();

  for (const Release& release : directory_->releases())
    if (release.genesis.release == delegation_.release) return release;
  return fail(ErrorCode::usage, fmt::format("{} has no release {}", location_, delegation_.release));
}

Result<DataDirectory> History::own_part() const {
  if (directory_->releases().size() == 1) return directory();
  const Release release = LOCKSTEP_TRY(own_release());
  return directory_->part(release, computed_first_state(release));
}

std::string History::computed_first_state(const Release& release) const {
  const std::string file = delegation_.scratch + "/" + snapshot_name(release.first_batch());
  return release.start && !delegation_.scratch.empty() && std::filesystem::exists(file) ? file : "";
}

bool History::runs_carried_executable() const {
  std::error_code ignored;
  const std::filesystem::path own_file = std::filesystem::read_symlink("/proc/self/exe", ignored);
  return std::filesystem::equivalent(own_file.parent_path(), delegation_.scratch, ignored);
}

Result<bool> History::runs_here(const Position& position) {
  const Release& release = directory_->release_at(position.batch);
  const auto chosen = executables_->choose(release);
  if (chosen) return (*chosen)->is_own;
  if (chosen.error().code != ErrorCode::incomplete) return std::unexpected(chosen.error());

  // The replay then says how this program differs, or the recorded hashes show whether it does.
  const Application* const own = options_.application;
  const bool is_candidate =
      own != nullptr && (directory_->releases().size() == 1 || own->digest() == release.genesis.application);
  if (is_candidate && executables_->untrusted_name(release).empty()) return true;
  return fail(ErrorCode::incomplete, fmt::format("{}: cannot replay release {}, because {}", location_,
                                                 release.genesis.release, chosen.error().message));
}

Result<void> History::pass_on(const Release& release) {
  const std::string text = LOCKSTEP_TRY(delegation_text(release));
  ::setenv(delegation_variable, text.c_str(), 1);
  return {};
}

Error History::switch_to(const Position& position, std::vector<std::string> arguments) {
  const Release& release = directory_->release_at(position.batch);
  const auto chosen = executables_->choose(release);
  if (!chosen) return chosen.error();
  if (const auto passed = pass_on(release); !passed) return passed.error();
  return (*chosen)->file.exec(without_option(std::move(arguments), "--trust"));
}

Result<ExitCode> History::delegate(const Release& release, std::vector<std::string> arguments,
                                   const std::string& output_file) {
  const ChosenExecutable* const chosen = LOCKSTEP_TRY(executables_->choose(release));
  const std::string variable = fmt::format("{}={}", delegation_variable, LOCKSTEP_TRY(delegation_text(release)));
  arguments = without_option(std::move(arguments), "--trust");
  return static_cast<ExitCode>(LOCKSTEP_TRY(chosen->file.run(std::move(arguments), output_file, {variable})));
}

Result<std::vector<std::string>> History::part_flags(const Release& release) {
  const std::string shared = LOCKSTEP_TRY(scratch());
  return std::vector<std::string>{"--part", std::to_string(release.genesis.release), "--part-states", shared};
}

// Backups and cuts.

/// Returns null unless this history is a backup.
Result<Backup*> History::backup() {
  if (location_ == directory_->path()) return nullptr;
  if (backup_) return &*backup_;

  store_ = BackupStore::at(location_);
  const std::string downloads = LOCKSTEP_TRY(scratch()) + "/objects";
  return &backup_.emplace(LOCKSTEP_TRY(Backup::open(*store_, downloads)));
}

/// Of several builds, prefers the last one that ran the release.
std::optional<BackupObject> History::stored_executable(const Release& release) {
  const Result<Backup*> opened = backup();
  if (!opened) fmt::print(stderr, "note: cannot list the executables of the backup: {}\n", opened.error().message);
  const Backup* const stored = opened.value_or(nullptr);
  if (stored == nullptr) return std::nullopt;

  const std::string last_build = release.end ? std::bit_cast<cluster::BuildId>(release.end->old_build).text() : "-";
  const auto rank = [&](const BackupObject& each) {
    return std::pair(each.label.ends_with(last_build), each.stored_ns);
  };
  std::optional<BackupObject> best;
  for (const BackupObject& each : stored->attachments()) {
    if (!each.is_intact(BackupObject::Kind::executable) || each.label_number() != release.genesis.release) continue;
    if (!best || rank(each) > rank(*best)) best = each;
  }
  return best;
}

Executables::Carried History::carried_executables() {
  const auto name = [this](const Release& release) -> std::string {
    if (const auto stored = stored_executable(release)) return store_->path_of(stored->name());

    const std::string path = directory_->path() + "/" + carried_executable_name(release);
    std::error_code ignored;
    return std::filesystem::is_regular_file(std::filesystem::symlink_status(path, ignored)) ? path : "";
  };
  const auto copy = [this, name](const Release& release, const std::filesystem::path& target) -> Result<void> {
    const std::string source = name(release);
    const auto stored = stored_executable(release);
    if (std::error_code ignored; !stored && std::filesystem::file_size(source, ignored) > max_executable_bytes)
      return fail(ErrorCode::incomplete, fmt::format("its executable {} is too large; pass --releases DIR", source));
    if (!stored) return copy_file(disk_, source, target.parent_path(), target.filename());
    if (LOCKSTEP_TRY(backup_->copy_out(*stored, target))) return {};
    return fail(ErrorCode::incomplete, fmt::format("its executable {} is damaged; pass --releases DIR", source));
  };
  return {name, copy};
}

Result<void> History::fetch_snapshot(const BackupObject& snapshot, DataDirectory& view) {
  const std::string path = directory_->path() + "/" + snapshot_name(snapshot.last.batch);
  if (std::filesystem::exists(path) || LOCKSTEP_TRY(backup_->copy_out(snapshot, path)))
    view.add_snapshot(snapshot.last);
  return {};
}

// States.

Result<std::optional<Position>> History::snapshot_after(DataDirectory& part, std::uint64_t batch) {
  const auto is_later = [&](const Position& at) { return at.batch > batch && at.batch <= part.last().batch; };

  if (const Backup* const stored = LOCKSTEP_TRY(backup())) {
    const auto next = std::ranges::find_if(stored->objects(), [&](const BackupObject& each) {
      return each.is_intact(BackupObject::Kind::snapshot) && is_later(each.last);
    });
    if (next != stored->objects().end()) LOCKSTEP_TRY(fetch_snapshot(BackupObject(*next), part));
  }

  const auto found = std::ranges::find_if(part.snapshots(), is_later);
  return found == part.snapshots().end() ? std::nullopt : std::optional(*found);
}

Result<std::string> History::first_state(const Release& release, StateProof proof) {
  if (std::string file = computed_first_state(release); !file.empty()) return file;
  const auto lost = lost_first_states_.find(release.genesis.release);
  if (lost != lost_first_states_.end() && proof == StateProof::required) return std::unexpected(lost->second);

  const Result<void> computed = compute_first_state(release, proof);
  if (computed) return computed_first_state(release);
  lost_first_states_.emplace(release.genesis.release, computed.error());
  return std::unexpected(computed.error());
}

Result<void> History::compute_first_state(const Release& release, StateProof proof) {
  if (release.first_batch() <= directory_->first().batch)
    return fail(ErrorCode::incomplete, "the state before its upgrade was pruned");

  if (!find_frozen_state(disk_, directory_->path(), *release.start)) {
    const Release& previous = directory_->release_at(release.first_batch() - 1);
    if (const auto replayed = compute_last_state(previous, proof); !replayed)
      return fail(ErrorCode::incomplete, fmt::format("its first state needs a replay of release {}, and {}",
                                                     previous.genesis.release, replayed.error().message));
  }
  return save_boundary(release, Boundary::first, proof);
}

Result<void> History::compute_last_state(const Release& release, StateProof proof) {
  if (const Backup* const stored = LOCKSTEP_TRY(backup())) {
    const auto newest = std::ranges::find_last_if(stored->objects(), [&](const BackupObject& each) {
      return each.is_intact(BackupObject::Kind::snapshot) && each.last.batch <= release.last_batch() &&
             each.last.batch >= std::max(release.first_batch(), directory_->first().batch);
    });
    if (!newest.empty()) LOCKSTEP_TRY(fetch_snapshot(BackupObject(newest.front()), *directory_));
  }

  if (!directory_->has_state(release, release.last_batch())) LOCKSTEP_TRY(first_state(release, proof));
  return save_boundary(release, Boundary::last, proof);
}

Result<void> History::save_boundary(const Release& release, Boundary which, StateProof proof) {
  const std::string shared = LOCKSTEP_TRY(scratch());
  const ChosenExecutable* const chosen = LOCKSTEP_TRY(executables_->choose(release));
  if (chosen->is_own) {
    const auto save = which == Boundary::first ? save_first_state : save_last_state;
    return save(*directory_, release, *options_.application, shared, proof);
  }

  const char* const name = which == Boundary::first ? "first" : "last";
  std::vector<std::string> arguments{"replay", "boundary", name, "--data", directory_->path()};
  arguments.append_range(LOCKSTEP_TRY(part_flags(release)));
  if (proof == StateProof::waived) arguments.emplace_back("--ignore-mismatch");
  const ExitCode code = LOCKSTEP_TRY(delegate(release, std::move(arguments)));
  if (code == ExitCode::success) return {};
  return fail(code == ExitCode::different ? ErrorCode::diverged : ErrorCode::incomplete,
              fmt::format("{} could not reproduce the {} state of release {}", chosen->file.path(), name,
                          release.genesis.release));
}

// Trust.

Result<std::vector<KnownBreak>> History::breaks_in(const HistorySpan& span) const {
  std::vector<KnownBreak> breaks = LOCKSTEP_TRY(find_breaks(*directory_, span.first_batch, span.last_batch));
  for (KnownBreak& each : breaks) {
    each.told.merge(told_replies(*directory_, each.range));
    std::erase_if(each.told,
                  [&](const auto& told) { return told.first < span.first_seq || told.first > span.last_seq; });
  }
  return breaks;
}

Result<void> History::annotate(Verification& verification, const HistorySpan& span) const {
  verification.breaks = LOCKSTEP_TRY(breaks_in(span));
  if (is_delegate() || span.first_seq != directory_->first().seq + 1) return {};

  const std::vector<LeftOut> gaps = LOCKSTEP_TRY(read_history_file(directory_->disk(), directory_->path())).gaps;
  verification.left_out.insert_range(verification.left_out.begin(), gaps);
  if (gaps.empty() || verification.verdict != Verification::Verdict::equal) return {};
  verification.verdict = Verification::Verdict::incomplete;
  verification.reason = gaps.front().text();
  return {};
}

Result<std::optional<KnownBreak>> History::break_after(std::uint64_t equal_batch) const {
  const auto next = read_hash_entries_from(directory_->disk(), directory_->path(), equal_batch + 1, 1);
  const std::uint64_t differing_batch = next && !next->empty() ? next->front().index : directory_->last().batch;

  // The record of a break follows its last batch, and the next hash follows that record.
  std::vector<KnownBreak> breaks = LOCKSTEP_TRY(find_breaks(*directory_, equal_batch, differing_batch));
  std::erase_if(breaks, std::mem_fn(&KnownBreak::is_fence));
  return breaks.empty() ? std::nullopt : std::optional(breaks.front());
}

Result<void> History::annotate_single_replay(Verification& verification, const HistorySpan& span) {
  const std::uint64_t equal_batch = verification.equal_up_to_batch;
  if (verification.verdict != Verification::Verdict::diverged || !LOCKSTEP_TRY(break_after(equal_batch)))
    return annotate(verification, span);

  verification.verdict = Verification::Verdict::incomplete;
  verification.reason = unreproduced_break;
  DataDirectory part = LOCKSTEP_TRY(own_part());
  if (const auto next = LOCKSTEP_TRY(snapshot_after(part, equal_batch)); next && next->seq < span.last_seq)
    verification.reason += fmt::format("; for the part after it, pass --from {}", next->seq + 1);

  const std::uint64_t equal_seq = directory_->after_batch(equal_batch).value_or(directory_->first()).seq;
  const std::uint64_t first_seq = std::min(std::max(equal_seq + 1, span.first_seq), span.last_seq);
  verification.left_out.push_back({first_seq, span.last_seq, verification.reason});
  return annotate(verification, span);
}

Result<Verification> History::replay(DataDirectory part, const Position& after, const Position& last, const Replay& run,
                                     StateProof proof) {
  Verification whole{.verdict = Verification::Verdict::equal};
  for (std::optional<Position> start = after; start;) {
    Verification stretch = LOCKSTEP_TRY(run(part, *start));
    if (stretch.verdict != Verification::Verdict::diverged || proof == StateProof::waived) {
      add_verification(whole, stretch);
      break;
    }

    const auto cause = LOCKSTEP_TRY(break_after(stretch.equal_up_to_batch));
    const std::uint64_t equal_batch = std::clamp(stretch.equal_up_to_batch, start->completed_batch(), last.batch);
    const std::uint64_t equal_seq = std::max(LOCKSTEP_TRY(part.after_batch(equal_batch)).seq, start->seq);
    start = LOCKSTEP_TRY(snapshot_after(part, equal_batch));
    if (start && start->batch >= last.batch) start.reset();

    const char* const reason = cause ? unreproduced_break : "the replay differs from the recorded hashes";
    add_left_out(whole.left_out, {std::min(equal_seq + 1, last.seq), start ? start->seq : last.seq, reason});
    if (cause) stretch.verdict = Verification::Verdict::incomplete;
    if (cause) stretch.reason = reason;
    add_verification(whole, stretch);
  }

  LOCKSTEP_TRY(annotate(whole, HistorySpan::between(after, last)));
  return whole;
}

}  // namespace lockstep
