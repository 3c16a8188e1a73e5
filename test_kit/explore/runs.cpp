// SPDX-License-Identifier: Apache-2.0
#include "test_kit/explore/runs.hpp"

#include <fcntl.h>
#include <fmt/format.h>
#include <malloc.h>
#include <poll.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include <algorithm>
#include <atomic>
#include <bit>
#include <climits>
#include <csignal>
#include <cstring>
#include <list>
#include <set>

#include "base/child_process.hpp"
#include "base/descriptor.hpp"
#include "base/json_text.hpp"
#include "base/text.hpp"
#include "protocols/json/message_json.hpp"
#include "replay/checks/chained_observer.hpp"
#include "replay/debugger/invocation_record.hpp"
#include "runtime/executor/handlers/participants.hpp"
#include "runtime/executor/indexes/stuck_handlers.hpp"
#include "runtime/queries/query_server.hpp"

// This function is null unless the program has AddressSanitizer.
extern "C" [[gnu::weak]] void __asan_set_error_report_callback(void (*callback)(const char* report));

namespace lockstep::explore {
namespace {

/// A vector with a fixed capacity, for shared memory. It drops what does not fit.
template <class T, std::size_t capacity>
struct SharedList {
  std::size_t size;
  T items[capacity];

  [[nodiscard]] std::span<T> all() { return {items, size}; }
  [[nodiscard]] bool is_full() const { return size == capacity; }
  void add(const T& item) {
    if (!is_full()) items[size++] = item;
  }
};

/// What a child tells its parent. It lives in a new shared mapping, so it starts as zeros and is never constructed. The
/// parent reads `steps_taken` at any time, and the rest while the child waits or after it has ended.
struct Transcript {
  struct Text {
    std::uint32_t offset, bytes;
  };
  struct StoredStep {
    Action action;
    Text fields, outcome, reply;
  };
  struct StoredCount {
    Text name;
    std::uint64_t checks;
  };

  std::atomic<std::uint64_t> steps_taken;  // Odd while a handler runs. Relaxed: it guards no data.
  InvocationInfo handler;                  // The latest one.
  StringKey handler_key;
  bool is_finished, has_failure, has_error;
  Text failure_kind, failure_title, failure_text, failure_invocation;
  std::uint64_t failure_seq, shard_bytes, saved_requests, given_steps;
  TrapKind failure_trap;
  FeatureLog features;
  SharedList<Bound, 256> bounds;
  SharedList<Trial, 8192> trials;
  SharedList<Tally, 4096> tallies;
  SharedList<StoredCount, 256> invariants;
  SharedList<StoredStep, 8192> steps;
  SharedList<char, 64U << 20U> text;

  /// The sizes of the lists that describe a scenario.
  struct Sizes {
    std::size_t features = 0, steps = 0, text = 0;
  };
  [[nodiscard]] Sizes sizes() const { return {features.all().size(), steps.size, text.size}; }
  /// Prepares for the next run, which keeps the start of this one.
  void rewind(const Sizes& kept) {
    features.truncate(kept.features);
    features.set_steps(kept.steps);
    steps.size = kept.steps;
    text.size = kept.text;
    tallies.size = invariants.size = bounds.size = trials.size = 0;
    handler = {};
    is_finished = has_failure = has_error = false;
    shard_bytes = saved_requests = given_steps = 0;
  }

  Text store(std::string_view value) {
    value = value.substr(0, std::size(text.items) - text.size);
    const Text stored{static_cast<std::uint32_t>(text.size), static_cast<std::uint32_t>(value.size())};
    text.size += value.copy(text.items + text.size, value.size());
    return stored;
  }
  [[nodiscard]] std::string load(Text stored) const { return {text.items + stored.offset, stored.bytes}; }
};

Tally::Role role_of(InvocationKind kind) {
  return kind == InvocationKind::answered ? Tally::Role::answered
         : kind == InvocationKind::failed ? Tally::Role::failed
                                          : Tally::Role::on;
}

/// Returns a failure of the latest handler.
Failure handler_failure(const Application& application, const Transcript& transcript, const char* kind,
                        std::string_view what, std::string_view details) {
  const InvocationInfo& handler = transcript.handler;
  return {kind,
          fmt::format("{} in {}", what,
                      handler_name(application, {handler.actor_type, handler.message_type, role_of(handler.kind)})),
          fmt::format("{}: {}", fmt::to_string(describe_invocation(application, handler, true, transcript.handler_key)),
                      details),
          handler.id.is_valid() ? handler.id.text() : "", handler.cause_seq};
}

/// A value in a reply that differs from that of the earlier run.
struct Renumbered {
  std::string name;
  nlohmann::json from, to;
};

/// What a run has learned about its handlers.
struct RunHistory {
  std::uint64_t request_number = 0;
  std::vector<Renumbered> renumbered = {};
  std::map<ShortAddress, std::pair<std::uint64_t, std::uint64_t>> previous_handlers = {};
  std::vector<Address> links = {};                            ///< The first few that actors have called.
  std::map<Address, std::vector<std::byte>> deliveries = {};  ///< The latest of each link.
  std::multiset<std::uint32_t> failing_calls = {};  ///< The messages of the fail_call steps that await their calls.
};

/// The state of a run after its job's scenario, from which other jobs continue.
struct SavedRun {
  Simulation::SavedState simulation;
  Transcript::Sizes transcript;
  RunHistory history;
  StepGenerator::Memory generator;
};

/// Runs one job, in the child.
class Run final : Simulation::Listener {
 public:
  /// `from` is null unless the job continues from a saved state.
  Run(const RunEnvironment& environment, const Job& job, Transcript& transcript, const SavedRun* from)
      : environment_(environment),
        application_(environment.application),
        job_(job),
        transcript_(transcript),
        from_(from),
        generator_(application_, environment.experience,
                   {job.seed, job.habit_seed, job.fails_calls, environment.generate},
                   from != nullptr ? from->generator : StepGenerator::Memory()),
        simulation_(environment.snapshot != nullptr ? *environment.snapshot
                    : from != nullptr               ? own_.emplace(application_, from->simulation)
                                                    : own_.emplace(application_, options_of(job))),
        initial_stuck_calls_(host().stuck_handlers().calls()) {}

  /// Runs the job's scenario up to its open batch, unless the run has started there.
  void run_scenario() {
    if (!job_.directory.empty()) simulation_.record_to(job_.directory, max_batch_bytes());
    simulation_.begin(*this, job_.checks_determinism, job_.checks_determinism, /*checks_hosted=*/true);
    if (application_.has_transactions()) invoked_.emplace(host(), *this);
    if (!own_)
      for (int i = 0; i < 4; ++i) sample_state();
    if (from_ == nullptr) {
      for (const Step& step : std::span(job_.scenario.steps).first(open_batch_start())) take_with_mutation(step);
      return;
    }
    history_ = from_->history;
    transcript_.saved_requests = static_cast<std::uint64_t>(std::ranges::count(
        transcript_.steps.all(), Action::Kind::request, [](const auto& step) { return step.action.kind; }));
  }

  /// Returns nullopt if some work is unfinished, which a saved state could not report.
  [[nodiscard]] std::optional<SavedRun> save() {
    if (simulation_.has_open_batch() || moment().due_ns == NextDue::messages_deferred ||
        host().stuck_handlers().calls() != 0 || is_over())
      return std::nullopt;
    return SavedRun{simulation_.save(), transcript_.sizes(), history_, generator_.memory()};
  }

  /// Runs the rest of the scenario, adds the job's requests, and makes the last checks.
  void finish() {
    for (const Step& step : std::span(job_.scenario.steps).subspan(open_batch_start())) take_with_mutation(step);
    transcript_.given_steps = transcript_.steps.size;
    // A stuck call ends the run, so that no later request can free it.
    for (std::uint64_t added = 0; added < job_.added_requests && !is_over() && !has_stuck_call(); ++added) {
      if (!own_ && generator_.random().percent(10)) sample_state();
      for (Step& step : generator_.next(moment())) take(std::move(step));
    }
    end_open_batch();
    take(job_.added_requests != 0 ? generator_.last(moment()) : Step{{.kind = Action::Kind::advance}});
    drain_links();
    check_stuck_calls();
    if (const auto finding = simulation_.check_hosted_objects()) on_fault(finding->fault, "", finding->text);
    if (job_.checks_determinism) check_determinism();
    if (simulation_.recorder() != nullptr) require(simulation_.recorder()->finish());
    for (const Trial& trial : generator_.trials()) transcript_.trials.add(trial);
    for (const InvariantCount& count : simulation_.invariant_counts())
      transcript_.invariants.add({transcript_.store(count.name), count.checks});
    for (const std::uint32_t number : host().owned())
      transcript_.shard_bytes = std::max(transcript_.shard_bytes, host().shard(number).memory.total_bytes());
  }

  static void report(Transcript& transcript, const Failure& failure) {
    if (transcript.has_failure) return;
    transcript.has_failure = true;
    transcript.failure_kind = transcript.store(failure.kind);
    transcript.failure_title = transcript.store(failure.title);
    transcript.failure_text = transcript.store(failure.text);
    transcript.failure_invocation = transcript.store(failure.invocation);
    transcript.failure_seq = failure.seq;
    transcript.failure_trap = failure.trap;
  }

 private:
  struct Request {
    Transcript::StoredStep* stored;
    std::size_t attempt;  ///< Its number in the generator.
    std::string old_reply;
    std::vector<WatchedNumber> numbers = {};
    bool is_answered = false;
  };
  /// Tells the run about the handlers that transactions invoke.
  class InvokedHandlers final : ChainedObserver {
   public:
    InvokedHandlers(HostHandle host, Run& run) : ChainedObserver(host), run_(run) {}

   private:
    void before(const Invocation& invocation) override {
      ChainedObserver::before(invocation);
      if (invocation.delivery.is_invoked)
        running_.push_back({invocation.info.actor_type, invocation.info.message_type});
    }
    void after(TrapKind trap, std::span<const std::byte> effects) override {
      if (!running_.empty()) {
        run_.invoked_results_.emplace_back(running_.back(), trap);
        running_.pop_back();
      }
      ChainedObserver::after(trap, effects);
    }

    Run& run_;
    std::vector<Tally::Key> running_;
  };

  static TestKitOptions options_of(const Job& job) {
    TestKitOptions options{.seed = job.scenario.seed, .limits = job.scenario.limits};
    const bool needs_hashes = job.checks_determinism || !job.directory.empty();
    if (!needs_hashes) options.limits.checkpoint_interval = 1U << 30U;
    return options;
  }
  static void require(const Result<void>& result) {
    if (!result) throw TestFailure(result.error().message);
  }
  [[nodiscard]] HostHandle host() { return simulation_.node().host(0); }
  [[nodiscard]] std::size_t open_batch_start() const {
    const std::vector<Step>& steps = job_.scenario.steps;
    std::size_t start = steps.size();
    while (start != 0 && steps[start - 1].kind != Action::Kind::end_batch) --start;
    return start;
  }
  [[nodiscard]] bool is_over() const {
    return transcript_.has_failure || transcript_.steps.size + 2 >= std::size(transcript_.steps.items);
  }
  [[nodiscard]] StepGenerator::Moment moment() {
    return {simulation_.now_ns(), simulation_.node().next_due_ns(), simulation_.has_open_batch(),
            simulation_.session() != 0, history_.links};
  }
  [[nodiscard]] std::uint32_t max_batch_bytes() const {
    std::size_t bytes = (64U << 10U) + application_.schema().size();
    if (application_.actor(detail::link_type) != nullptr) bytes += 4U << 20U;
    for (const Step& step : job_.scenario.steps) bytes += 256 + 8 * step.fields.size();
    return static_cast<std::uint32_t>(std::min<std::size_t>(std::bit_ceil(bytes), batch_bytes_limit));
  }
  /// Where memory is short, a handler that allocates is expected to wait for it.
  [[nodiscard]] bool has_stuck_call() {
    return !is_short_of_memory() && host().stuck_handlers().calls() > initial_stuck_calls_;
  }
  [[nodiscard]] bool is_short_of_memory() const {
    return job_.scenario.limits.shard_memory_bytes != Limits{}.shard_memory_bytes;
  }

  // Steps.

  void take_with_mutation(Step step) {
    Random& random = generator_.random();
    if (!random.percent(job_.mutation_rate)) return take(std::move(step));
    if (random.percent(20)) {
      for (Step& inserted : generator_.next(moment())) take(std::move(inserted));
      return take(std::move(step));
    }
    if (step.kind != Action::Kind::request || random.percent(10)) return;
    if (random.percent(20)) take(step);
    take(generator_.vary(std::move(step)));
  }

  void take(Step step) {
    constexpr std::uint64_t max_deadlines = 100, max_failing_calls = 3;
    constexpr std::int64_t last_time_ns = INT64_MAX / 2;
    if (step.kind == Action::Kind::advance || step.kind >= Action::Kind::restart) end_open_batch();
    if (is_over() || step.duration_ns > last_time_ns - simulation_.now_ns()) return;
    const std::int64_t before_ns = simulation_.now_ns();
    const bool is_due = simulation_.node().next_due_ns() <= before_ns;
    switch (step.kind) {
      case Action::Kind::request:
        return take_request(std::move(step));
      case Action::Kind::end_batch:
        if (!is_due && !simulation_.has_open_batch()) return;
        note(step);
        return simulation_.run_batch();
      case Action::Kind::advance: {
        if (!is_due && step.duration_ns == 0) return;
        Action& noted = note(step).action;
        simulation_.advance(step.duration_ns, max_deadlines);
        noted.duration_ns = simulation_.now_ns() - before_ns;
        return;
      }
      case Action::Kind::skip_time:
        note(step);
        return simulation_.skip_time(step.duration_ns);
      case Action::Kind::fail_call:
        // Failures would pile up for a rare call, which could then never succeed.
        if (history_.failing_calls.count(step.message_type) == max_failing_calls) return;
        history_.failing_calls.insert(step.message_type);
        note(step);
        return simulation_.fail_next_call(step.message_type);
      case Action::Kind::deliver:
      case Action::Kind::repeat_delivery:
        return take_delivery(std::move(step));
      case Action::Kind::open_session:
        note(step);
        simulation_.open_session();
        return simulation_.run_batch();
      case Action::Kind::end_session:
        if (simulation_.session() == 0) return;
        note(step);
        simulation_.end_session(simulation_.session());
        simulation_.run_batch();
        return simulation_.advance(0);
      case Action::Kind::save_objects:
        note(step);
        return simulation_.save_objects();
      case Action::Kind::restart:
        note(step);
        if (simulation_.recorder() != nullptr) require(simulation_.recorder()->add_snapshot());
    }
  }

  Transcript::StoredStep& note(const Step& step) {
    transcript_.steps.add({step, transcript_.store(step.fields), {}, {}});
    transcript_.features.set_steps(transcript_.steps.size);
    return transcript_.steps.all().back();
  }

  void end_open_batch() {
    if (simulation_.has_open_batch()) take({{.kind = Action::Kind::end_batch}});
  }

  /// The program stands in for every other group, so each link leads back to itself.
  void take_delivery(Step step) {
    const std::string_view group = step.target.string_key;
    std::vector<std::byte>& latest = history_.deliveries[step.target];
    if (step.kind == Action::Kind::deliver) {
      std::vector<std::byte> fetched = simulation_.fetch_from(simulation_, group, group);
      if (fetched.empty()) return;
      latest = std::move(fetched);
    }
    if (latest.empty()) return;
    const auto& delivery = decode<link::Deliver>(latest.data());
    step.fields = delivery.destination_born() == 0
                      ? fmt::format("creates the link to {}", group)
                      : fmt::format("delivers {} and {} for {}", pluralize(delivery.calls()->size(), "call"),
                                    pluralize(delivery.outcomes()->size(), "outcome"), group);
    step.seq = simulation_.journal().last_seq() + 1;
    note(step);
    simulation_.add_delivery(group, latest, ++history_.request_number);
  }

  /// Delivers the open calls and their outcomes, so that the idle invariants are checked.
  void drain_links() {
    constexpr int max_rounds = 20;
    for (int round = 0; round != max_rounds; ++round) {
      const std::size_t steps = transcript_.steps.size;
      for (const Address& link : std::vector(history_.links)) {
        const Actor* const actor = host().find(link);
        if (actor == nullptr || reinterpret_cast<const detail::LinkState*>(actor->root())->calls.size() == 0) continue;
        take({{.kind = Action::Kind::deliver, .target = link}});
        take({{.kind = Action::Kind::advance}});
      }
      if (transcript_.steps.size == steps) return;
    }
  }

  void take_request(Step step) {
    constexpr std::size_t max_watched_numbers = 12;
    nlohmann::json fields = parse_json(step.fields);
    if (!history_.renumbered.empty()) renumber(step, fields);
    const Handler& handler = *application_.find(step.target.type, step.message_type);
    const auto payload = fbs::message_from_json(*application_.message_types().find(step.message_type), step.fields);
    // A node would reject these before it journals them.
    if (!payload || payload->size() > simulation_.journal().genesis().message_bytes ||
        !handler.keys.contains(step.target) || !admits(handler.access, step.principal, step.target.key))
      return;
    if (handler.is_query()) end_open_batch();
    if (is_over()) return;

    step.seq = handler.is_query() ? 0 : simulation_.journal().last_seq() + 1;
    step.has_changed_state = false;
    Request request{&note(step), 0, std::move(step.reply)};
    request.numbers = {{name_id(key_field), static_cast<std::int64_t>(step.target.key)},
                       {name_id(principal_field), static_cast<std::int64_t>(step.principal)}};
    for_each_scalar(fields, "", [&](const std::string& name, nlohmann::json& value) {
      const std::optional<Int128> number = number_in(value);
      if (number && request.numbers.size() < max_watched_numbers)
        request.numbers.push_back({name_id(name), static_cast<std::int64_t>(*number)});
    });
    request.attempt = generator_.learn_request(step, std::move(fields));
    ++history_.request_number;
    if (!handler.is_query()) {
      requests_.emplace(step.seq, std::move(request));
      return simulation_.add_request(step.target, step.message_type, *payload, step.principal, history_.request_number);
    }
    simulation_.run_query(step.target, step.message_type, *payload, step.principal, [&](const Delivery& query) {
      enter({.kind = InvocationKind::query}, query, &request);
      const EffectHeader& reply = simulation_.node().query_server(0).runner().reply(query);
      leave(reply.trap);
      answer(request, reply);
    });
  }

  void renumber(Step& step, nlohmann::json& fields) const {
    const auto replace = [&](const std::string& name, nlohmann::json& value) {
      for (const Renumbered& each : std::views::reverse(history_.renumbered)) {
        if (each.from != value) continue;
        constexpr std::size_t min_random_digits = 8;
        using enum Job::Renumbering;
        Job::Renumbering needed = are_related(name, each.name) ? related_fields : all_fields;
        if (json_text(value).size() >= min_random_digits) needed = random_ids;
        if (job_.renumbering < needed) continue;
        value = each.to;
        return;
      }
    };
    for_each_scalar(fields, "", replace);
    step.fields = json_text(fields);
    nlohmann::json key = step.target.key;
    if (step.target.string_key.empty()) replace(key_field, key);
    if (key.is_number_unsigned()) step.target.key = key.get<std::uint64_t>();
  }

  /// Shows the generator a random actor of the snapshot.
  void sample_state() {
    Random& random = generator_.random();
    const std::span<const std::uint32_t> shards = host().owned();
    for (std::uint64_t i = 0, start = random.below(shards.size()); i < shards.size(); ++i) {
      const ShardMemory& memory = host().shard(shards[(start + i) % shards.size()]).memory;
      if (memory.arena_count() == 0) continue;
      const auto index = static_cast<std::uint32_t>(random.below(memory.arena_count()));
      const Address actor = memory.owner_of(index);
      if (actor.type == detail::link_type) return note_link(actor);
      return observe(actor, 0, nullptr);
    }
  }

  /// Shows the generator an actor. See StateRows::Observation for `handler`.
  void observe(const Address& actor, std::uint64_t handler, const Request* cause) {
    const bool generates = job_.added_requests != 0 || job_.mutation_rate != 0;
    if (!generates || actor.type == detail::link_type) return;
    const ShardMemory& memory = host().shard_of(actor).memory;
    const std::uint32_t index = memory.find(actor);
    const bool exists = index != ShardMemory::none &&
                        frame_at<ActorHeader>(memory.image(index).subspan(sizeof(ArenaHeader))).stopped == 0;
    const ActorType& type = *application_.actor(actor.type);
    const StateRows::Observation observation{
        .type = type,
        .descriptor = application_.manifest().states().at(type.name),
        .actor = actor,
        .image = exists ? current_image(actor, memory.image(index), handler) : std::span<const std::byte>(),
        .handler = handler,
        .sample = generator_.random().next()};
    const bool has_changed = generator_.learn_state(cause != nullptr ? std::optional(cause->attempt) : std::nullopt,
                                                    observation, transcript_.features);
    if (has_changed && cause != nullptr) cause->stored->action.has_changed_state = true;
  }

  /// Returns `image` with the current saved forms of its hosted objects, unless StateRows would ignore it.
  std::span<const std::byte> current_image(const Address& actor, std::span<const std::byte> image,
                                           std::uint64_t handler) {
    const bool is_ignored = handler != 0 && image.size() > StateRows::max_image_bytes;
    if (is_ignored || application_.actor(actor.type)->hosted.empty()) return image;
    ShardMemory& memory = host().shard_of(actor).memory;
    memory.attach(view_, memory.find(actor));
    return saver_.save(Actor{application_.actor(actor.type), &view_}).value_or(image);
  }

  // Checks at the end.

  void check_stuck_calls() {
    if (!has_stuck_call()) return;
    take({{.kind = Action::Kind::advance, .duration_ns = 1'000'000'000}});
    if (has_stuck_call() && stuck_call_) report(transcript_, *stuck_call_);
  }

  void check_determinism() {
    if (transcript_.has_failure) return;
    if (const std::string write = simulation_.find_untracked_write(); !write.empty())
      return on_fault(Simulation::Fault::untracked_write, "", write);
    if (const std::string difference = simulation_.compare_with_rerun(); !difference.empty())
      report(transcript_, {"nondeterminism", "a second run gives other results", difference});
  }

  // Observing.

  void enter(InvocationInfo handler, const Delivery& delivery, const Request* cause) {
    handler.key = delivery.target.key;
    handler.cause_seq = !delivery.requester.is_none() ? delivery.cause_seq : 0;
    handler.actor_type = delivery.target.type;
    handler.message_type = delivery.message_type;
    transcript_.handler = handler;
    transcript_.handler_key = delivery.target.string_key;
    transcript_.steps_taken.fetch_add(1, std::memory_order_relaxed);
    cause_ = cause;
    start_probes(transcript_.features, cause != nullptr ? std::span(cause->numbers) : std::span<const WatchedNumber>());
  }

  void leave(TrapKind trap) {
    const std::span<const Bound> bounds = stop_probes();
    for (const Bound& bound : bounds) transcript_.bounds.add(bound);
    if (cause_ != nullptr) generator_.learn_bounds(cause_->attempt, bounds);
    transcript_.steps_taken.fetch_add(1, std::memory_order_relaxed);
    const InvocationInfo& handler = transcript_.handler;
    const Tally::Key key{handler.actor_type, handler.message_type, role_of(handler.kind),
                         trap == TrapKind::none ? Tally::Result::committed : Tally::Result::trapped,
                         std::to_underlying(trap)};
    const std::uint64_t feature = tally(key);
    if (handler.kind == InvocationKind::query) return;
    for (auto [invoked, own_trap] : invoked_results_) {
      if (own_trap == TrapKind::none && trap != TrapKind::none) continue;  // It was rolled back.
      invoked.result = own_trap == TrapKind::none ? Tally::Result::committed : Tally::Result::trapped;
      invoked.detail = std::to_underlying(own_trap);
      tally(invoked);
    }
    invoked_results_.clear();
    // Which handler ran before this one on the same actor, and whether in the same batch, tells interleavings apart.
    auto& [previous, batch] = history_.previous_handlers[{handler.actor_type, 0, handler.key}];
    transcript_.features.add(Feature::Kind::order, hash_of({feature, previous, batch == handler.id.batch}));
    previous = feature;
    batch = handler.id.batch;
  }

  /// Counts a result, and returns its hash.
  std::uint64_t tally(const Tally::Key& key) {
    const auto found = std::ranges::find(transcript_.tallies.all(), key, &Tally::key);
    found != transcript_.tallies.all().end() ? static_cast<void>(++found->count) : transcript_.tallies.add({key, 1});
    const std::uint64_t feature = hash_of(
        {key.actor_type, key.message_type, std::to_underlying(key.role), std::to_underlying(key.result), key.detail});
    transcript_.features.add(Feature::Kind::result, feature);
    return feature;
  }

  void answer(Request& request, const EffectHeader& reply) {
    if (request.is_answered) return;
    request.is_answered = true;
    const Action& action = request.stored->action;
    const fbs::Object* const type =
        reply.kind == EffectKind::reply ? application_.message_types().find(reply.message_type) : nullptr;
    const bool has_failed = reply.trap != TrapKind::none;
    std::string outcome = type != nullptr ? type->name : reply.kind == EffectKind::reply ? "a reply" : "no reply";
    if (reply.kind == EffectKind::reply || reply.kind == EffectKind::nothing) {
      const auto result = reply.kind == EffectKind::nothing ? Tally::Result::no_reply
                          : has_failed                      ? Tally::Result::refusal
                                                            : Tally::Result::reply;
      tally({action.target.type, action.message_type, Tally::Role::on, result, reply.message_type});
      if (has_failed) outcome.insert(0, "refused with ");
    } else {
      outcome =
          fmt::format("trap {}{}", trap_name(reply.trap), reply.kind == EffectKind::trap ? "" : " in a later handler");
    }
    const std::string text = type != nullptr ? fbs::message_to_json(*type, reply.payload()) : "";
    request.stored->outcome = transcript_.store(outcome);
    request.stored->reply = transcript_.store(text);
    if (job_.renumbering != Job::Renumbering::none && !request.old_reply.empty() && text != request.old_reply)
      note_renumbering(parse_json(request.old_reply), parse_json(text), "");
    generator_.learn_reply(request.attempt, text, is_unsuccessful(outcome));
  }

  void note_renumbering(const nlohmann::json& old, const nlohmann::json& now, const std::string& name) {
    if (old.is_object() && now.is_object()) {
      for (const auto& [key, value] : now.items())
        if (old.contains(key)) note_renumbering(old[key], value, key);
    } else if (old != now &&
               ((old.is_number_integer() && now.is_number_integer()) || (old.is_string() && now.is_string()))) {
      history_.renumbered.push_back({name, old, now});
    }
  }

  void note_link(const Address& link) {
    constexpr std::size_t max_links = 4;
    std::vector<Address>& links = history_.links;
    if (links.size() < max_links && StringKeys<>::rule.contains(link) && std::ranges::count(links, link) == 0)
      links.push_back(link);
  }

  void begin_delivery(const ObservedDelivery& observed) override {
    if (Transcript::Text& timers = transcript_.steps.all().back().outcome;
        observed.kind == InvocationKind::timer && timers.bytes == 0)
      timers = transcript_.store(application_.message_name(observed.delivery.message_type));
    const Delivery& delivery = observed.delivery;
    if (delivery.target.type == detail::link_type) note_link(delivery.target);
    if (delivery.role == MessageRole::call) history_.failing_calls.extract(delivery.message_type);
    is_unrepeated_ =
        observed.kind == InvocationKind::timer
            ? find_timer_slot(*host().find(delivery.target), std::to_underlying(delivery.timer))->period_ns <= 0
            : observed.kind == InvocationKind::message && delivery.role == MessageRole::plain;
    const auto cause =
        !observed.delivery.requester.is_none() ? requests_.find(observed.delivery.cause_seq) : requests_.end();
    enter({.id = observed.id, .kind = observed.kind}, observed.delivery,
          cause != requests_.end() ? &cause->second : nullptr);
  }
  /// Makes the description of a step that passes time name the last timer that has trapped.
  void note_failure_in_step(const ObservedDelivery& observed, TrapKind trap) {
    auto& step = transcript_.steps.all().back();
    if (observed.kind != InvocationKind::timer || step.action.kind == Action::Kind::request) return;

    const auto message = application_.message_name(observed.delivery.message_type);
    step.outcome = transcript_.store(fmt::format("{}, trap {}", message, trap_name(trap)));
  }
  void end_delivery(const ObservedDelivery& observed, std::span<const std::byte> effects) override {
    leave(effects.empty() ? TrapKind::none : (*Effects{effects}).trap);
    is_unrepeated_ = false;
    if (!has_committed(effects)) return note_failure_in_step(observed, (*Effects{effects}).trap);
    const std::uint64_t handler = hash_of({observed.delivery.message_type, std::to_underlying(observed.kind)});
    for (const Participant* const each : host().participants()) observe(each->actor.address(), handler, cause_);
    observe(observed.delivery.target, handler, cause_);
  }
  void replied(std::uint64_t seq, const EffectHeader& reply) override {
    if (const auto found = requests_.find(seq); found != requests_.end()) answer(found->second, reply);
  }

  void on_trap(const TrapReport& trap) override {
    stop_probes();
    const bool is_crash =
        trap.kind == TrapKind::null_pointer || trap.kind == TrapKind::assertion || trap.kind == TrapKind::aborted;
    const bool is_lost = is_unrepeated_ && environment_.reports_lost_messages && !is_short_of_memory();
    if (!is_crash && !is_lost && trap.outcome_handler.empty()) return;
    const char* const lost = transcript_.handler.kind == InvocationKind::timer ? "stuck timer" : "lost message";
    std::string details = fmt::format("{}{}{}", trap_text(trap.kind), trap.what.empty() ? "" : ": ", trap.what);
    if (trap.transaction_actor != nullptr)
      details += fmt::format(", in the invoked {} of {}", trap.message, detail::actor_name(trap.actor, trap.address));
    Failure failure = handler_failure(application_, transcript_,
                                      is_crash  ? "trap"
                                      : is_lost ? "lost_message"
                                                : "stuck_call",
                                      is_crash  ? trap_text(trap.kind)
                                      : is_lost ? lost
                                                : "stuck call",
                                      details);
    failure.trap = trap.kind;
    if (is_crash || is_lost) return report(transcript_, failure);
    if (failure.seq != 0 || !stuck_call_) stuck_call_ = std::move(failure);  // Prefer a first attempt to a retry.
  }

  void on_fault(Simulation::Fault fault, const std::string& name, const std::string& text) override {
    using enum Simulation::Fault;
    if (fault == endless_messages) return report(transcript_, {"hang", "the actors never stop sending messages", text});
    if (fault == no_room_to_save && is_short_of_memory()) return;
    if (fault == failed_save || fault == no_room_to_save)
      return report(transcript_, {"failed_save", "a hosted object cannot be saved", text});
    if (fault == lossy_save) return report(transcript_, {"failed_save", "a save changes a hosted object", text});
    if (fault == wrong_undo)
      return report(transcript_, {"nondeterminism", "undo() does not restore a hosted object", text});
    if (fault == other_rebuild)
      return report(transcript_, {"nondeterminism", "a rebuild changes a hosted object", text});
    if (fault != invariant)
      return report(
          transcript_,
          {"nondeterminism",
           fault == forbidden_call ? "a handler makes a forbidden call" : "a handler makes an untracked write", text});
    const InvocationInfo& handler =
        simulation_.violating_handler().id.is_valid() ? simulation_.violating_handler() : transcript_.handler;
    report(transcript_, {"invariant", fmt::format("invariant \"{}\" failed", name), text,
                         handler.id.is_valid() ? handler.id.text() : "", handler.cause_seq});
  }

  const RunEnvironment& environment_;
  const Application& application_;
  const Job& job_;
  Transcript& transcript_;
  const SavedRun* from_;
  StepGenerator generator_;
  std::optional<Simulation> own_;
  Simulation& simulation_;
  std::optional<InvokedHandlers> invoked_;
  AsideSaver saver_;
  Arena view_{UndoLog::min_budget_bytes, /*is_preallocated=*/false};
  std::size_t initial_stuck_calls_;
  RunHistory history_;
  std::map<std::uint64_t, Request> requests_;                     // By sequence number.
  const Request* cause_ = nullptr;                                // Of the running handler.
  std::vector<std::pair<Tally::Key, TrapKind>> invoked_results_;  // Of the running transaction.
  bool is_unrepeated_ = false;  // The running handler got a send() or a timer that fires once.
  std::optional<Failure> stuck_call_;
};

Result<void> replay_from_snapshot(const Application& application, const std::string& path) {
  PosixDisk disk;
  const auto directory = LOCKSTEP_TRY(DataDirectory::open(disk, path));
  const auto replayer = LOCKSTEP_TRY(
      Replayer::open(directory, application, UINT64_MAX, {.stop_at_mismatch = true, .loads_all_actors = true}));
  LOCKSTEP_TRY(replayer->run_through(UINT64_MAX));
  LOCKSTEP_TRY(replayer->verify_here());
  return {};
}

/// Runs one job in the child. Replaces `saved` unless the job continues from it.
void run_job(const RunEnvironment& environment, const Job& job, bool is_continued, std::optional<SavedRun>& saved,
             Transcript& transcript) {
  static std::optional<Run> run;  // The process ends without destructors.
  run.reset();
  if (job.start != Job::Start::continues) saved.reset();
  Result<void> done;
  try {
    if (job.only_replays) {
      done = replay_from_snapshot(environment.application, job.directory);
    } else {
      run.emplace(environment, job, transcript, saved ? &*saved : nullptr).run_scenario();
      if (is_continued && !saved) saved = run->save();
      run->finish();
    }
  } catch (const std::exception& error) {
    done = fail(ErrorCode::io, error.what());
  }
  if (!done && done.error().code == ErrorCode::diverged) {
    Run::report(transcript, {"nondeterminism", "a restart changes the results",
                             "a new process that continues from a snapshot computes other hashes; look for a static, "
                             "global or thread-local variable"});
  } else if (!done) {
    transcript.has_error = true;
    transcript.failure_text = transcript.store(done.error().message);
  }
  transcript.is_finished = true;
}

/// Makes a report of AddressSanitizer the failure of the running job, because the child's output is discarded.
void keep_sanitizer_report(const Application& application, Transcript& transcript) {
  if (&__asan_set_error_report_callback == nullptr) return;

  static const Application& kept_application = application;
  static Transcript& kept_transcript = transcript;
  __asan_set_error_report_callback([](const char* report) {
    std::string_view text = report;
    if (const std::size_t start = text.find("AddressSanitizer"); start != std::string_view::npos)
      text.remove_prefix(start);
    text = text.substr(0, text.find("\n\n"));  // The end of the first stack.

    const bool is_in_handler = kept_transcript.steps_taken.load(std::memory_order_relaxed) % 2 == 1;
    Run::report(kept_transcript, is_in_handler
                                     ? handler_failure(kept_application, kept_transcript, "crash", "memory error", text)
                                     : Failure{"crash", "memory error outside a handler", std::string(text)});
  });
}

/// After each job but the last, sends a byte to `parent`, and waits for a byte that allows it to reuse the transcript.
[[noreturn]] void run_in_child(const RunEnvironment& environment, std::span<const Job> jobs, Transcript& transcript,
                               int parent) {
  become_expendable_child();
  ::prctl(PR_SET_DUMPABLE, 0);  // Prevents core dumps.
  const int null_device = ::open("/dev/null", O_WRONLY | O_CLOEXEC);
  for (const int output : {STDOUT_FILENO, STDERR_FILENO}) ::dup2(null_device, output);
  keep_sanitizer_report(environment.application, transcript);
  // Each run then reuses the pages of the one before.
  ::mallopt(M_MMAP_MAX, 0);
  ::mallopt(M_TRIM_THRESHOLD, INT_MAX);
  std::optional<SavedRun> saved;
  for (auto job = jobs.begin();;) {
    const auto next = job + 1;
    const bool is_continued = next != jobs.end() && next->start == Job::Start::continues;
    run_job(environment, *job, is_continued, saved, transcript);
    if (char byte = 0; next == jobs.end() || ::write(parent, &byte, 1) != 1 || ::read(parent, &byte, 1) != 1)
      std::_Exit(0);
    transcript.rewind(is_continued && saved ? saved->transcript : Transcript::Sizes{});
    job = next;
  }
}

/// The parent's side of a process that runs the jobs from `first` to `end`.
class Child {
 public:
  Child(const RunEnvironment& environment, std::span<const Job> jobs, std::size_t first, std::size_t end)
      : environment_(environment), jobs_(jobs.first(end)), index_(first) {}
  Child(const Child&) = delete;
  Child& operator=(const Child&) = delete;
  ~Child() { stop(); }

  Result<void> start() {
    void* const memory =
        ::mmap(nullptr, sizeof(Transcript), PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    int ends[2];
    if (memory == MAP_FAILED || ::socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) != 0)
      return system_failure("prepare", "a run", errno);
    transcript_ = static_cast<Transcript*>(memory);
    socket_.reset(ends[0]);
    const Descriptor other_end(ends[1]);
    pid_ = ::fork();
    if (pid_ == 0) run_in_child(environment_, jobs_.subspan(index_), *transcript_, ends[1]);
    if (pid_ < 0 || ::clock_getcpuclockid(pid_, &cpu_clock_) != 0) return system_failure("fork", "a run", errno);
    steps_ = UINT64_MAX;
    job_cpu_.reset();
    return {};
  }

  /// Returns the number of the current job.
  [[nodiscard]] std::size_t index() const { return index_; }
  /// Returns a descriptor that becomes readable when that job ends.
  [[nodiscard]] int descriptor() const { return socket_.get(); }

  /// Starts the next job after finish(), in a new process if the child has ended. Returns false if there is none.
  Result<bool> advance() {
    if (++index_ == jobs_.size()) return false;
    job_cpu_.reset();
    if (const char byte = 0; pid_ > 0 && ::send(socket_.get(), &byte, 1, MSG_NOSIGNAL) == 1) return true;
    stop();
    LOCKSTEP_TRY(start());
    return true;
  }

  /// Returns true if the child has exceeded a time limit. CPU time does not depend on the load of the machine.
  bool is_overdue() {
    constexpr std::chrono::seconds blocked_limit{20};
    timespec used{};
    ::clock_gettime(cpu_clock_, &used);
    const auto cpu = std::chrono::seconds(used.tv_sec) + std::chrono::nanoseconds(used.tv_nsec);
    const auto now = std::chrono::steady_clock::now();
    const std::uint64_t steps = transcript_->steps_taken.load(std::memory_order_relaxed);
    if (steps_ != steps) {
      steps_ = steps;
      step_cpu_ = cpu;
      step_time_ = now;
    }
    hangs_ = steps % 2 == 1 && (cpu - step_cpu_ >= jobs_[index_].handler_limit || now - step_time_ >= blocked_limit);
    if (!job_cpu_) job_cpu_ = cpu;
    return hangs_ || cpu - *job_cpu_ >= environment_.run_limit;
  }

  /// Returns the result of the current job. Ends the child, unless the job `has_ended` and the child waits.
  RunResult finish(bool has_ended) {
    char byte = 0;
    const bool is_waiting = has_ended && ::read(socket_.get(), &byte, 1) == 1;
    const int status = is_waiting ? 0 : end();
    const Job& job = jobs_[index_];
    Transcript& from = *transcript_;
    RunResult result{{job.scenario.limits, job.scenario.seed}, from.saved_requests, from.given_steps};
    result.scenario.steps.reserve(from.steps.size);
    for (const Transcript::StoredStep& step : from.steps.all())
      result.scenario.steps.push_back(
          {step.action, from.load(step.fields), from.load(step.outcome), from.load(step.reply)});
    if (job.only_replays) result.scenario = job.scenario;
    result.is_abandoned = !has_ended && !hangs_;
    if (from.has_error) {
      result.error = {ErrorCode::io, from.load(from.failure_text)};
    } else if (from.has_failure) {
      result.failure = {from.load(from.failure_kind),
                        from.load(from.failure_title),
                        from.load(from.failure_text),
                        from.load(from.failure_invocation),
                        from.failure_seq,
                        from.failure_trap};
    } else if (!from.is_finished && !result.is_abandoned) {
      result.failure = unfinished_failure(status);
    }
    result.features.assign(from.features.all().begin(), from.features.all().end());
    result.tallies.assign(from.tallies.all().begin(), from.tallies.all().end());
    for (const Transcript::StoredCount& count : from.invariants.all())
      result.invariants.push_back({from.load(count.name), count.checks});
    result.bounds.assign(from.bounds.all().begin(), from.bounds.all().end());
    result.trials.assign(from.trials.all().begin(), from.trials.all().end());
    result.shard_bytes = from.shard_bytes;
    return result;
  }

 private:
  void stop() {
    if (pid_ > 0) static_cast<void>(end());
    if (transcript_ != nullptr) ::munmap(std::exchange(transcript_, nullptr), sizeof(Transcript));
  }
  int end() {
    int status = 0;
    ::kill(pid_, SIGKILL);  // This does not change the status of a process that is already exiting.
    ::waitpid(std::exchange(pid_, 0), &status, 0);
    return status;
  }

  [[nodiscard]] Failure unfinished_failure(int status) const {
    const Application& application = environment_.application;
    if (hangs_) return handler_failure(application, *transcript_, "hang", "endless loop", "the handler did not return");
    const std::string cause = WIFSIGNALED(status) ? fmt::format("signal SIG{}, {}", sigabbrev_np(WTERMSIG(status)),
                                                                sigdescr_np(WTERMSIG(status)))
                                                  : "a call to _exit()";
    if (transcript_->steps_taken.load(std::memory_order_relaxed) % 2 == 1)
      return handler_failure(application, *transcript_, "crash", "crash", cause);
    return {"crash", "crash outside a handler",
            cause +
                "; the cause may be an invariant, the program's generator, a second run, or memory that a handler has "
                "corrupted"};
  }

  const RunEnvironment& environment_;
  std::span<const Job> jobs_;
  std::size_t index_;
  Transcript* transcript_ = nullptr;
  Descriptor socket_;
  pid_t pid_ = 0;
  clockid_t cpu_clock_ = 0;
  std::uint64_t steps_ = 0;
  std::chrono::nanoseconds step_cpu_{};  // This and the next member tell when steps_ was first seen.
  std::chrono::steady_clock::time_point step_time_;
  std::optional<std::chrono::nanoseconds> job_cpu_;  // At the first check of the current job.
  bool hangs_ = false;
};

}  // namespace

std::string handler_name(const Application& application, const Tally::Key& handler) {
  constexpr const char* functions[] = {"on", "answered", "failed"};
  const ActorType* const actor = application.actor(handler.actor_type);
  return fmt::format("{}::{}({})", actor != nullptr ? actor->name : "?", functions[std::to_underlying(handler.role)],
                     application.message_name(handler.message_type));
}

Result<std::vector<RunResult>> run_jobs(const RunEnvironment& environment, std::span<const Job> jobs,
                                        const std::function<bool(const RunResult&)>& is_last) {
  constexpr int check_interval_ms = 10;
  // The first job of a process takes other branches, for example to initialise a static constant. Which jobs share a
  // process must therefore not depend on the number of processes.
  constexpr std::size_t jobs_per_process = 64;
  std::vector<RunResult> results(jobs.size());
  std::list<Child> children;
  for (std::size_t next = 0; next < results.size() || !children.empty();) {
    if (environment.is_cancelled && environment.is_cancelled()) {
      results.resize(std::min(results.size(), children.empty() ? next : children.front().index()));
      break;
    }
    while (next < results.size() && children.size() < environment.processes) {
      const std::size_t first = next++;
      const auto joins = [&](Job::Start start) {
        return start == Job::Start::continues || (start == Job::Start::any_process && next - first < jobs_per_process);
      };
      while (next < results.size() && joins(jobs[next].start)) ++next;
      LOCKSTEP_TRY(children.emplace_back(environment, jobs, first, next).start());
    }
    std::vector<pollfd> ends;
    for (const Child& child : children) ends.push_back({child.descriptor(), POLLIN, 0});
    ::poll(ends.data(), ends.size(), check_interval_ms);
    auto end = ends.begin();
    for (auto child = children.begin(); child != children.end();) {
      const bool has_ended = (end++)->revents != 0;
      bool is_needed = child->index() < results.size();
      if (is_needed && (has_ended || child->is_overdue())) {
        const RunResult& result = results[child->index()] = child->finish(has_ended);
        if (result.error || is_last(result)) results.resize(child->index() + 1);
        is_needed = child->index() + 1 < results.size() && LOCKSTEP_TRY(child->advance());
      }
      child = is_needed ? std::next(child) : children.erase(child);
    }
  }
  if (!results.empty() && results.back().error) return std::unexpected(*results.back().error);
  return results;
}

}  // namespace lockstep::explore
