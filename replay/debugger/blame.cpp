// SPDX-License-Identifier: Apache-2.0
#include "replay/debugger/blame.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <nlohmann/json.hpp>
#include <ranges>

#include "replay/debugger/change_tracker.hpp"
#include "replay/debugger/hosted_tracker.hpp"
#include "replay/debugger/invocation_record.hpp"
#include "replay/debugger/record_finder.hpp"
#include "replay/debugger/step_search.hpp"
#include "replay/debugger/store_watch.hpp"
#include "replay/debugger/verified_queue.hpp"
#include "runtime/core/frames.hpp"

namespace lockstep {
namespace {

/// Remembers the recent timer firings of all actors, and which invocation set each timer of the actor whose value is
/// being watched.
class TimerCauses {
 public:
  void note_set(const Actor& actor, std::uint64_t timer, const InvocationId& setter) {
    setters_.resize(std::max(actor.header().timer_capacity, 1U));
    setters_[timer % setters_.size()] = {timer, setter};
  }

  void note_firing(const ObservedDelivery& observed, bool of_blamed_actor) {
    const Delivery& timer = observed.delivery;
    const auto id = static_cast<std::uint64_t>(timer.timer);
    const Setter setter = of_blamed_actor && !setters_.empty() ? setters_[id % setters_.size()] : Setter{};
    if (firings_.size() == kept_firings) firings_.pop_back();
    firings_.push_front({{timer.cause_seq, timer.request},
                         observed.id,
                         timer.target,
                         timer.message_type,
                         setter.timer == id ? std::optional(setter.id) : std::nullopt});
  }

  [[nodiscard]] BlameCause cause_of(const Delivery& delivery, const DataDirectory& directory) const {
    const auto firing = std::ranges::find(firings_, CascadeId{delivery.cause_seq, delivery.request}, &Firing::cascade);
    if (firing == firings_.end()) return {};
    return {
        directory.name_of(firing->actor), {directory.decoder().name(firing->message_type)}, firing->id, firing->setter};
  }

 private:
  static constexpr std::size_t kept_firings = 65536;
  struct Setter {
    std::uint64_t timer = 0;
    InvocationId id;
  };
  struct Firing {
    CascadeId cascade;
    InvocationId id;
    Address actor;
    std::uint32_t message_type;
    std::optional<InvocationId> setter;
  };

  std::vector<Setter> setters_;  // The invocation that set each timer, at index (timer id % size).
  std::deque<Firing> firings_;   // Newest first.
};

/// Adds a BlameEntry to a queue for each invocation that changes the value.
class ValueWatcher final : DeliveryObserver, InvocationObserver {
 public:
  /// `image` is the actor's memory at the position of `replayer`.
  ValueWatcher(Replayer& replayer, const ActorPath& path, std::vector<PathStep> steps, std::span<const std::byte> image,
               VerifiedQueue<BlameEntry>& entries)
      : replayer_(replayer),
        address_(path.actor),
        entries_(entries),
        locator_(*replayer.directory().descriptor_of(path.actor.type), std::move(steps)),
        field_(path.field),
        tracker_(path.field),
        is_hosted_(is_hosted_path(*replayer.directory().descriptor_of(path.actor.type), path.field)),
        hosted_(replayer.directory(), *replayer.application().actor(path.actor.type), saver_, path.field),
        records_(replayer.directory()) {
    exists_ = existed_ = !image.empty();
    tracker_.follow(locate(image), {image});
    if (exists_ && !hosted_.is_empty()) {
      if (const Actor* const actor = replayer_.execution().host(0).find(address_)) hosted_.follow(*actor);
    }
    replayer_.execution().executor(0).observe_deliveries(this);
  }
  ~ValueWatcher() { replayer_.execution().executor(0).observe_deliveries(nullptr); }
  ValueWatcher(const ValueWatcher&) = delete;
  ValueWatcher& operator=(const ValueWatcher&) = delete;

  [[nodiscard]] bool actor_existed() const { return existed_; }
  /// Returns BlameSummary::later_changes. Call at the end of the range.
  [[nodiscard]] std::vector<FieldChange> later_changes() {
    if (!exists_ || hosted_.is_empty()) return {};
    if (const Actor* const actor = replayer_.execution().host(0).find(address_))
      hosted_.update(*actor, hosted_changes_, "a save");
    return hosted_changes_;
  }
  /// Returns the text of the value at the position of the replay, if the value exists.
  [[nodiscard]] Result<std::optional<std::string>> value_text() {
    auto image = LOCKSTEP_TRY(replayer_.image(address_));
    if (image.empty()) return std::nullopt;
    if (!hosted_.is_empty()) {
      const auto current = save_aside(replayer_, saver_, image);
      if (!current) return "(" + current.error().message + ")";
      image = *current;
    }
    const StateView actor(*replayer_.directory().descriptor_of(address_.type), image);
    return actor.find(field_).transform([](const StateView& value) { return value.text(8); });
  }

 private:
  /// Returns the value for tracker_.
  std::optional<StateView> locate(std::span<const std::byte> image) {
    return is_hosted_ ? std::nullopt : locator_.find(image);
  }

  void begin_delivery(const ObservedDelivery& observed) override {
    const bool is_blamed = observed.delivery.target == address_;
    if (observed.delivery.is_timer()) timers_.note_firing(observed, is_blamed);
    if (!is_blamed && !replayer_.application().has_transactions()) return;
    writes_.clear();
    invoked_.reset();
    actor_ = nullptr;
    has_committed_ = false;
    id_ = observed.id;
    observed.host.observe_invocations(this);
  }
  void before(const Invocation& invocation) override {
    if (!invocation.is_first || invocation.delivery.target != address_) return;
    actor_ = &invocation.actor;
    id_ = invocation.info.id;
    if (invocation.delivery.is_invoked) invoked_ = invocation.delivery;
    if (exists_) hosted_.update(*actor_, hosted_changes_, "an earlier save");
  }
  void on_write_event(const Arena& arena, WriteEvent event, std::uint64_t offset, std::uint64_t bytes) override {
    if (actor_ != nullptr && &arena == actor_->arena && event != WriteEvent::inspect)
      writes_.emplace_back(offset, bytes, event);
  }
  void settled(const Actor& actor, TrapKind trap, std::span<const StagedTimer> timers) override {
    if (&actor != actor_ || trap != TrapKind::none) return;
    has_committed_ = true;
    image_ = actor.header().stopped == 0 ? actor.arena->image() : std::span<const std::byte>{};
    for (const StagedTimer& timer : timers) timers_.note_set(actor, timer.id, id_);
    if (hosted_.is_empty()) return;
    applied_ = hosted_.applied(actor);
    image_.empty() ? hosted_.remove(hosted_changes_) : hosted_.update(actor, hosted_changes_);
  }
  void after_save(const Actor& actor, const detail::HostedField&) override {
    if (&actor != actor_) return;
    image_ = actor.arena->image();
    hosted_.update(actor, hosted_changes_, "a save");
  }

  void end_delivery(const ObservedDelivery& observed, std::span<const std::byte> effects) override {
    observed.host.observe_invocations(nullptr);
    if (!has_committed_) return;
    has_committed_ = false;
    const WrittenImage image{image_, writes_};
    if (!hosted_changes_.empty() || locator_.may_have_moved(image) || tracker_.may_have_changed(image))
      compare_value(observed, effects);
    exists_ = !image_.empty();
    existed_ = true;
  }

  void compacted(const Actor& actor) override {
    if (actor.address() != address_) return;
    tracker_ = ChangeTracker(field_);
    tracker_.follow(locate(actor.arena->image()), {actor.arena->image()});
  }

  [[gnu::noinline]] void compare_value(const ObservedDelivery& observed, std::span<const std::byte> effects) {
    std::vector<WrittenRange> places;
    std::vector<FieldChange> changes = tracker_.update(locate(image_), {image_, writes_}, &places);
    changes.append_range(hosted_changes_);
    hosted_changes_.clear();
    if (changes.empty()) return;
    const ObservedDelivery own =
        invoked_ ? ObservedDelivery{id_, InvocationKind::invoked, observed.round, *invoked_, observed.host} : observed;
    BlameEntry entry{begin_record(own), cause_of(observed), std::move(places)};
    entry.invocation.request = request_of(observed.delivery);
    decode_delivery(replayer_, own.delivery, invoked_ ? std::span<const std::byte>() : effects, entry.invocation);
    entry.invocation.applied = applied_;
    entry.invocation.changes = std::move(changes);
    entry.invocation.created = !exists_;
    entry.invocation.stopped = image_.empty();
    entries_.add(observed.id.batch, std::move(entry));
  }

  BlameCause cause_of(const ObservedDelivery& observed) {
    const DataDirectory& directory = replayer_.directory();
    const Delivery& delivery = observed.delivery;
    if (!request_of(delivery)) return timers_.cause_of(delivery, directory);
    if (observed.kind == InvocationKind::request)
      return {directory.name_of(delivery.target), decode_message(directory, delivery.message_type, delivery.payload)};
    const auto record = records_.find(delivery.cause_seq, replayer_.execution().pool().view(observed.id.batch));
    if (!record) return {};
    const RecordHeader& header = *record->header;
    return {directory.name_of(record_target(*record->header)),
            decode_message(directory, header.message_type, record->payload)};
  }

  Replayer& replayer_;
  Address address_;
  VerifiedQueue<BlameEntry>& entries_;
  ValueLocator locator_;
  std::string field_;
  ChangeTracker tracker_;
  bool is_hosted_;  // The whole value is in a hosted object.
  AsideSaver saver_;
  HostedTracker hosted_;
  std::vector<FieldChange> hosted_changes_;  // For the next entry.
  RecordFinder records_;
  TimerCauses timers_;
  bool exists_ = false;
  bool existed_ = false;

  // The current transaction.
  const Actor* actor_ = nullptr;     // Null unless the blamed actor takes part.
  InvocationId id_;                  // Of its first handler.
  std::optional<Delivery> invoked_;  // The message of that handler, if another actor invoked it.
  bool has_committed_ = false;
  std::span<const std::byte> image_;  // Empty if the actor has stopped.
  std::vector<WrittenRange> writes_;
  std::vector<AppliedChange> applied_;
};

/// Compares two changes without their subscripts, because an element may move again in the same handler.
bool is_same_change(const FieldChange& one, const FieldChange& other) {
  const auto last_fields = [](std::string_view path) { return path.substr(path.rfind(']') + 1); };
  return one.before == other.before && one.after == other.after && last_fields(one.path) == last_fields(other.path);
}

/// Adds the lines of hosted code to the `stores` of entries.
class HostedLineFinder final : InvocationObserver {
 public:
  HostedLineFinder(Replayer& replayer, const BlameOptions& options, std::deque<BlameEntry>& entries)
      : replayer_(replayer), path_(options.path), may_differ_(options.ignore_mismatch), entries_(entries) {
    replayer_.execution().host(0).observe_invocations(this);
  }
  ~HostedLineFinder() { replayer_.execution().host(0).observe_invocations(nullptr); }
  HostedLineFinder(const HostedLineFinder&) = delete;
  HostedLineFinder& operator=(const HostedLineFinder&) = delete;

 private:
  void before(const Invocation& invocation) override {
    ++depth_;
    if (next_ == entries_.size() || entries_[next_].invocation.id != invocation.info.id) return;
    BlameEntry& entry = entries_[next_++];
    wanted_.clear();
    // The changes outside hosted objects come first, and each has a place.
    for (const FieldChange& change : std::views::drop(entry.invocation.changes, std::ssize(entry.places)))
      if (change.cause.empty() && wanted_.size() < StoreWatch::max_ranges) wanted_.push_back(change);
    if (wanted_.empty() || entry.invocation.stopped) return;
    const Actor& actor = invocation.actor;
    rebuild_objects(actor);
    tracker_.emplace(replayer_.directory(), *actor.type, saver_, path_.field).follow(actor);
    bool has_line = false;
    for (const Backtrace& stack : search_.run(wanted_.size(), [this, &actor] { return finished_changes(actor); })) {
      auto addresses = stack.program_addresses();
      // The last step before a shared library is in a linker stub, for which GNU ld writes no symbol.
      std::erase_if(addresses, [this](std::uintptr_t address) {
        return std::ranges::all_of(symbolizer_.frames(address),
                                   [](const SourceFrame& each) { return each.text() == "??"; });
      });
      auto frame = innermost_user_frame(addresses, /*crosses_host=*/false, symbolizer_);
      if (!frame) continue;
      frame->function = qualified_name(frame->function);
      has_line = true;
      if (std::ranges::count(entry.stores, frame->text(), &SourceFrame::text) == 0) entry.stores.push_back(*frame);
    }
    if (!has_line) entry.no_line_reason = search_.failure_reason();
  }
  void after(TrapKind, std::span<const std::byte>) override {
    if (--depth_ == 0) search_.end_handler();
  }

  /// Returns a bit for each wanted change that the running handler has made.
  [[nodiscard]] std::optional<std::uint32_t> finished_changes(const Actor& actor) const {
    const auto changes = tracker_->peek(actor);
    if (!changes) return std::nullopt;
    std::uint32_t bits = 0;
    for (std::size_t i = 0; i < wanted_.size(); ++i)
      for (const FieldChange& change : *changes)
        if (is_same_change(change, wanted_[i]) || (may_differ_ && change.path == wanted_[i].path)) bits |= 1U << i;
    return bits;
  }

  Replayer& replayer_;
  const ActorPath& path_;
  const bool may_differ_;  // Each replay may compute other values.
  std::deque<BlameEntry>& entries_;
  std::size_t next_ = 0;
  std::size_t depth_ = 0;
  std::vector<FieldChange> wanted_;
  AsideSaver saver_;
  std::optional<HostedTracker> tracker_;
  StepSearch search_;
  Symbolizer symbolizer_;
};

std::string cause_line(const BlameEntry& entry) {
  const BlameCause& cause = entry.cause;
  const std::string setter = cause.setter ? ", set by " + cause.setter->text() : "";
  if (cause.firing == entry.invocation.id)
    return cause.setter ? fmt::format("  the timer was set by {}\n", cause.setter->text()) : "";
  if (cause.firing)
    return fmt::format("  caused by {} {} timer {}{}\n", cause.firing->text(), cause.actor, cause.message.type, setter);
  if (cause.actor.empty() || entry.invocation.kind == InvocationKind::request) return "";
  return fmt::format("  caused by {} request {}\n", cause.actor, cause.message.text());
}

/// Replays the range of `summary`, and returns that summary with the results.
Result<BlameSummary> blame_in_replay(Replayer& replayer, const BlameOptions& options, BlameSummary summary,
                                     const std::function<void(const BlameEntry&)>& receive) {
  const DataDirectory& directory = replayer.directory();
  auto steps = LOCKSTEP_TRY(parse_field_path(*directory.descriptor_of(options.path.actor.type), options.path.field));
  LOCKSTEP_TRY(replayer.run_to(summary.from));
  VerifiedQueue<BlameEntry> entries(replayer, options.ignore_mismatch, [&](const BlameEntry& entry) {
    ++summary.entries;
    summary.last_changed_batch = entry.invocation.id.batch;
    receive(entry);
  });
  try {
    const auto first_image = LOCKSTEP_TRY(replayer.image(options.path.actor));
    ValueWatcher watcher(replayer, options.path, std::move(steps), first_image, entries);
    summary.first_value = LOCKSTEP_TRY(watcher.value_text());
    LOCKSTEP_TRY(replayer.run_through(summary.to.completed_batch(), [&] { return entries.is_dropping(); }));
    if (!entries.is_dropping()) LOCKSTEP_TRY(replayer.run_to(summary.to));
    summary.actor_existed = watcher.actor_existed();
    summary.value = LOCKSTEP_TRY(watcher.value_text());
    summary.later_changes = watcher.later_changes();
  } catch (const StateError& error) {
    return fail(ErrorCode::corrupt,
                fmt::format("{}: {}; run `verify --checked`", directory.name_of(options.path.actor), error.what()));
  }
  summary.verification = LOCKSTEP_TRY(entries.finish());
  if (entries.is_dropping()) {
    summary.is_withheld = true;
    summary.value.reset();
    summary.later_changes.clear();
  }
  return summary;
}

Result<void> find_lines_in_replay(Replayer& replayer, std::deque<BlameEntry>& entries) {
  LOCKSTEP_TRY(replayer.run_through(entries.front().invocation.id.batch - 1));
  std::deque<std::pair<BlameEntry*, std::vector<SourceFrame>>> found;
  auto next = entries.begin();
  const StoreFinder finder(replayer.execution().host(0), [&](const Invocation& invocation) {
    std::vector<StoreFinder::Range> ranges;
    if (next == entries.end() || next->invocation.id != invocation.info.id) return ranges;
    for (const WrittenRange& place : std::views::take(next->places, StoreWatch::max_ranges))
      ranges.push_back({place.offset, place.bytes, &found.emplace_back(&*next, std::vector<SourceFrame>()).second});
    ++next;
    return ranges;
  });
  // A later handler of the last batch may have crashed the node.
  const Position last = LOCKSTEP_TRY(replayer.directory().resolve(entries.back().invocation.id.text()));
  LOCKSTEP_TRY(replayer.run_to(last));
  for (const auto& [entry, stores] : found)
    for (const SourceFrame& store : stores)
      if (std::ranges::count(entry->stores, store.text(), &SourceFrame::text) == 0) entry->stores.push_back(store);
  return {};
}

}  // namespace

Result<BlameSummary> blame(const DataDirectory& directory, const Application& application, const BlameOptions& options,
                           const std::function<void(const BlameEntry&)>& receive) {
  const Position to = LOCKSTEP_TRY(options.to ? Result<Position>(*options.to) : directory.resolve("end"));
  BlameSummary summary{options.from.value_or(directory.first()), to};
  if (to.batch < summary.from.batch || to.seq < summary.from.seq)
    return fail(ErrorCode::usage,
                fmt::format("the range is empty: it starts after {} and ends at {}", summary.from.text(), to.text()));
  summary.follows_migration = directory.release().start && summary.from.batch == directory.release().first_batch();
  auto replayer = LOCKSTEP_TRY(
      Replayer::open(directory, application, summary.from.completed_batch(), {.on_progress = options.on_progress}));
  std::uint64_t received = 0;
  return retry_before_damage(replayer, [&](Replayer& each) {
    return blame_in_replay(each, options, summary, without_repeats(receive, received));
  });
}

Result<BlameSummary> blame_newest(const DataDirectory& directory, const Application& application, BlameOptions options,
                                  std::uint64_t count, std::deque<BlameEntry>& newest) {
  const Position first = options.from.value_or(directory.first());
  const std::uint64_t last_batch = options.to.value_or(directory.last()).batch;
  bool is_whole = hosted_paths(*directory.descriptor_of(options.path.actor.type), options.path.field).empty();
  for (std::uint64_t batches = 4;; batches *= 4) {
    // The search of a large part would mostly be repeated.
    is_whole = is_whole || first.batch + 4 * batches > last_batch;
    options.from = LOCKSTEP_TRY(is_whole ? Result<Position>(first) : directory.after_batch(last_batch - batches));
    newest.clear();
    auto summary = blame(directory, application, options, [&](const BlameEntry& entry) {
      if (newest.size() == count) newest.pop_front();
      newest.push_back(entry);
    });
    if (summary) summary->is_partial = !is_whole;
    if (!summary || is_whole || newest.size() == count) return summary;
  }
}

Result<void> find_source_lines(const DataDirectory& directory, const Application& application,
                               const BlameOptions& options, std::deque<BlameEntry>& entries) {
  if (entries.empty()) return {};
  const std::uint64_t start_batch = entries.front().invocation.id.batch - 1;
  const auto replay = [&](const std::function<Result<void>(Replayer&)>& attempt) -> Result<void> {
    auto replayer =
        LOCKSTEP_TRY(Replayer::open(directory, application, start_batch, {.on_progress = options.on_progress}));
    return retry_before_damage(replayer, attempt);
  };
  const StateDescriptor& actor = *directory.descriptor_of(options.path.actor.type);
  if (!is_hosted_path(actor, options.path.field))
    LOCKSTEP_TRY(replay([&](Replayer& each) { return find_lines_in_replay(each, entries); }));
  if (hosted_paths(actor, options.path.field).empty()) return {};
  const Position last = LOCKSTEP_TRY(directory.resolve(entries.back().invocation.id.text()));
  return replay([&](Replayer& each) {
    HostedLineFinder finder(each, options, entries);
    return each.run_to(last);
  });
}

bool BlameSummary::are_changes_confirmed() const {
  if (verification.verdict == Verification::Verdict::diverged || !verification.left_out.empty()) return false;
  return verification.compared != 0 && later_changes.empty() && last_changed_batch <= verification.equal_up_to_batch;
}

void BlameSummary::extend(const BlameSummary& later) {
  last_changed_batch = std::max(last_changed_batch, later.last_changed_batch);
  entries += later.entries;
  actor_existed = actor_existed || later.actor_existed;
  value = later.value;
  later_changes = later.later_changes;
  is_partial = is_partial || later.is_partial;
  is_withheld = later.is_withheld;
}

std::string BlameEntry::text(std::size_t max_changes) const {
  std::string result = invocation.cause_text() + '\n';
  const InvocationRecord changes_only{.created = invocation.created,
                                      .stopped = invocation.stopped,
                                      .applied = invocation.applied,
                                      .changes = invocation.changes};
  for (const std::string& line : changes_only.lines(max_changes)) result += "  " + line + '\n';
  for (const SourceFrame& store : stores) result += "  written by " + store.text() + '\n';
  if (!no_line_reason.empty()) result += "  found no line in the hosted code; " + no_line_reason + '\n';
  return fmt::format("{}  in {}\n{}", result, invocation.heading(), cause_line(*this));
}

void to_json(nlohmann::json& out, const BlameEntry& entry) {
  out = entry.invocation;
  for (const SourceFrame& store : entry.stores)
    out["stores"].push_back({{"function", store.function}, {"file", store.file}, {"line", store.line}});
  if (entry.cause.actor.empty()) return;
  out["cause"] = {{"actor", entry.cause.actor}, {"message", entry.cause.message}};
  if (entry.cause.firing) out["cause"]["firing"] = entry.cause.firing->text();
  if (entry.cause.setter) out["cause"]["set_by"] = entry.cause.setter->text();
}

void to_json(nlohmann::json& out, const BlameSummary& summary) {
  out = {{"from", summary.from},
         {"to", summary.to},
         {"actor_existed", summary.actor_existed},
         {"verification", summary.verification}};
  if (summary.value) out["value_text"] = *summary.value;
  if (!summary.later_changes.empty()) out["later_changes"] = summary.later_changes;
  if (!summary.follows_migration) return;
  // "migrations" is an array, because `--releases` concatenates the summaries of several releases, each of which may
  // start with a migration.
  nlohmann::json& migration = out["migrations"].emplace_back();
  migration["seq"] = summary.from.seq;
  if (summary.first_value) migration["value_text"] = *summary.first_value;
}

}  // namespace lockstep
