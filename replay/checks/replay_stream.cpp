// SPDX-License-Identifier: Apache-2.0
#include "replay/checks/replay_stream.hpp"

#include <fcntl.h>
#include <fmt/format.h>
#include <poll.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <cstdlib>
#include <filesystem>
#include <map>
#include <nlohmann/json.hpp>
#include <optional>

#include "actors/src/state/upgrade_plan.hpp"
#include "base/child_process.hpp"
#include "base/error.hpp"
#include "base/json_text.hpp"
#include "base/temporary_directory.hpp"
#include "base/text.hpp"
#include "journal/disk/posix_disk.hpp"
#include "replay/checks/delivery_file.hpp"
#include "replay/checks/variation.hpp"
#include "replay/core/record_printer.hpp"
#include "replay/debugger/hosted_tracker.hpp"
#include "replay/debugger/invocation_recorder.hpp"
#include "runtime/storage/snapshot_agent.hpp"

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
  return json_text(list);
}

template <class... Values>
Result<void> decode_values(std::string_view what, std::string_view text, Values&... values) {
  try {
    const auto list = parse_json_or_throw(text);
    std::size_t next = 0;
    (list.at(next++).get_to(values), ...);
    return {};
  } catch (const nlohmann::json::exception&) {
    return malformed_stream(what);
  }
}

/// Parses JSON, and keeps each number as a string, because the parser would round decimals and 128-bit integers.
nlohmann::json parse_without_rounding(std::string_view text) {
  std::string quoted;
  bool is_in_string = false;
  while (!text.empty()) {
    const bool is_number = !is_in_string && std::string_view("-0123456789").contains(text.front());
    const std::size_t character_bytes = text.front() == '\\' ? 2 : 1;
    const std::string_view token = text.substr(0, is_number ? text.find_first_of(",]}") : character_bytes);
    if (token == "\"") is_in_string = !is_in_string;
    quoted += is_number ? fmt::format("\"{}\"", token) : std::string(token);
    text.remove_prefix(token.size());
  }
  return parse_json(quoted);
}

void collect_differing_parts(const nlohmann::json& ours, const nlohmann::json& theirs, const std::string& path,
                             std::set<std::string>& parts) {
  if (ours.is_object() && theirs.is_object()) {
    for (const auto& [name, value] : ours.items()) {
      if (theirs.contains(name))
        collect_differing_parts(value, theirs.at(name), fmt::format("{}.{}", path, name), parts);
      else
        parts.insert(fmt::format("-{}.{}", path, name));
    }
    for (const auto& [name, value] : theirs.items())
      if (!ours.contains(name)) parts.insert(fmt::format("+{}.{}", path, name));
  } else if (ours.is_array() && theirs.is_array() && ours.size() == theirs.size()) {
    for (std::size_t i = 0; i != ours.size(); ++i) collect_differing_parts(ours[i], theirs[i], path, parts);
  } else if (ours != theirs) {
    parts.insert('~' + path);
  }
}

/// Compares two unequal values. Each may have JSON between other text, such as a message's type and a timer's deadline.
std::set<std::string> differing_parts(std::string_view ours, std::string_view theirs) {
  const auto parse = [](std::string_view text) -> nlohmann::json {
    const std::size_t first = text.find_first_of("{[");
    const std::size_t last = text.find_last_of("}]");
    if (last == std::string_view::npos || last < first) return text;
    const nlohmann::json fields = parse_without_rounding(text.substr(first, last + 1 - first));
    if (fields.is_discarded()) return text;
    return nlohmann::json::array({text.substr(0, first), fields, text.substr(last + 1)});
  };
  std::set<std::string> parts;
  collect_differing_parts(parse(ours), parse(theirs), "", parts);
  if (parts.empty()) parts.insert("~");
  return parts;
}

constexpr std::string_view crash_report_phrase = " crashed the program: ";  // See crash_handler.cpp.
constexpr const char* deliveries_variable = "LOCKSTEP_DELIVERIES";
constexpr const char* baseline_variable = "LOCKSTEP_BASELINE";
constexpr int deliveries_descriptor = 4;
constexpr std::size_t max_frame_header_bytes = 64;
constexpr std::size_t max_frame_body_bytes = std::size_t{4} << 30U;

/// Writes one frame to the parent's pipe. Ignores errors, because SIGPIPE ends this process if the parent has exited.
void send_frame(std::string_view kind, std::uint64_t number, std::string_view body) {
  const std::string frame = fmt::format("{} {} {}\n{}", kind, number, body.size(), body);
  for (std::string_view rest = frame; !rest.empty();) {
    const ssize_t written = ::write(record_stream_descriptor, rest.data(), rest.size());
    if (written < 0 && errno != EINTR) return;
    if (written > 0) rest.remove_prefix(static_cast<std::size_t>(written));
  }
}

/// Reports the handler calls of a replay to the parent process, in one frame per batch.
class BatchStreamer {
 public:
  BatchStreamer(Replayer& replayer, const StreamSettings& settings)
      : replayer_(replayer),
        settings_(settings),
        recorder_(
            replayer,
            [this](const InvocationRecord& record) {
              return is_described(record) ? RecordDetail::full : RecordDetail::digest;
            },
            [this](InvocationRecord&& record) {
              if (record.trap == TrapKind::none) record.digest.state ^= conditions_.take_hosted_digest(record.address);
              add(record);
            }),
        conditions_(settings.variation, replayer.execution(), !settings.describe_all) {
    if (std::getenv(deliveries_variable) != nullptr && replayer.application().actor(detail::link_type) != nullptr)
      deliveries_.emplace(Descriptor(deliveries_descriptor), settings.variation != "build",
                          [this] { return begin_delivery(); });
  }

  /// Sends the batches that all executors have finished.
  void flush() {
    if (deliveries_) deliveries_->finish(replayer_.execution().pool().executed_by_all());
    while (!bodies_.empty() && bodies_.begin()->first <= replayer_.execution().pool().executed_by_all()) {
      send_frame("batch", bodies_.begin()->first, bodies_.begin()->second);
      sent_batch_ = bodies_.begin()->first;
      bodies_.erase(bodies_.begin());
    }
  }

  /// Sends the batch that has just run, even if it has no invocations.
  void send_batch(std::uint64_t index) {
    bodies_.try_emplace(index);
    flush();
    recorder_.forget_causes();  // The stream does not report them, and they would accumulate.
  }

  [[nodiscard]] VariedConditions& conditions() { return conditions_; }

 private:
  /// Returns the running batch. Sends the previous one even if it is empty, so that the parent does not wait for this
  /// process while this process waits for the baseline.
  std::uint64_t begin_delivery() {
    const std::uint64_t previous = replayer_.execution().pool().executed_by_all();
    if (previous > sent_batch_) bodies_.try_emplace(previous);
    flush();
    return previous + 1;
  }

  [[nodiscard]] bool is_described(const InvocationRecord& record) const {
    return settings_.describe_all || settings_.described_batches.contains(record.id.batch);
  }

  void add(const InvocationRecord& record) {
    if (record.id.batch > settings_.last_batch) return;
    flush();
    std::string& body = bodies_[record.id.batch];
    if (CallChecker* const checker = conditions_.call_checker()) {
      const auto call = checker->take_finding();
      if (call && reported_.emplace(record.address.type, record.message_type, record.kind).second)
        append(body, record, encode_forbidden_call(call->what + call->backtrace_text()));
    } else {
      append(body, record, is_described(record) ? encode_results(record) : "");
    }
  }

  void append(std::string& body, const InvocationRecord& record, std::string_view results) const {
    const InvocationDigest digest = settings_.describe_all ? InvocationDigest{} : record.digest;
    body += fmt::format(
        "{}\t{}\t{} {}\t{}\t{:x}.{:x}\t{}\t{}\n", record.id.text(), replayer_.directory().name_of(record.address),
        invocation_kind_name(record.kind), replayer_.application().message_name(record.message_type),
        record.request ? record.request->seq : 0, digest.state, digest.effects, record.message.json, results);
  }

  Replayer& replayer_;
  const StreamSettings& settings_;
  InvocationRecorder recorder_;
  VariedConditions conditions_;
  // The handlers for which a forbidden call was already reported.
  std::set<std::tuple<std::uint32_t, std::uint32_t, InvocationKind>> reported_;
  // Output that has not been sent yet, by batch index. Several batches can be in progress, because executors that
  // exchange no messages do not wait for each other.
  std::map<std::uint64_t, std::string> bodies_;
  std::uint64_t sent_batch_ = replayer_.start().batch;
  std::optional<DeliveryFile> deliveries_;
};

/// Saves the state as a snapshot in a temporary directory, and restarts this program with exec() to continue the replay
/// from that snapshot. Returns only after an error.
Result<void> continue_in_new_process(Replayer& replayer, StreamSettings settings) {
  const std::string directory = LOCKSTEP_TRY(make_temporary_directory("lockstep-restore"));
  auto saved = save_snapshot(replayer, directory);
  if (saved) {
    settings.saved_snapshot = directory + '/' + snapshot_name(replayer.position().batch);
    settings.restore_batches.erase(settings.restore_batches.begin());
    prepare_for_exec();
    execl("/proc/self/exe", program_invocation_name, "replay", "stream", settings.encode().c_str(), nullptr);
    saved = system_failure("execute", program_invocation_name, errno);
  }
  std::filesystem::remove_all(directory);
  return saved;
}

/// Runs the batches on stdin until the parent closes it.
Result<void> stream_endlessly(Replayer& replayer, BatchStreamer& streamer, bool migrates) {
  std::vector<std::byte> payload;
  std::uint64_t next = replayer.start().batch + 1;
  for (BatchHeader header; std::fread(&header, sizeof header, 1, stdin) == 1; ++next) {
    if (header.index != next || header.payload_bytes > batch_bytes_limit) return malformed_stream("batch");
    payload.resize(header.payload_bytes);
    if (!payload.empty() && std::fread(payload.data(), payload.size(), 1, stdin) != 1) break;
    if (const auto hashes = run_committed_batch(replayer.execution(), {&header, payload}))
      send_frame("hashes", hashes->batch, encode_values(migrates ? "" : hashes->root.hex(), hashes->effects.hex()));
    streamer.send_batch(header.index);
  }
  return {};
}

/// Returns true if `application` declares the number that follows the data's program, or another one that an upgrade
/// accepts.
bool is_next_release(const Application& application, const DataDirectory& directory) {
  const UpgradePlan plan = plan_upgrade(directory.manifest(), application, directory.release().genesis.history);
  return plan.to == plan.from + 1 || (plan.to != plan.from && plan.is_compatible());
}

bool describes_hosted_objects(const Manifest& manifest) {
  return std::ranges::any_of(manifest.states(), [](const auto& named) { return !hosted_paths(named.second).empty(); });
}

/// Runs the variation "save": saves all hosted objects of the initial state, and writes a snapshot of the result.
Result<void> write_saved_start(const DataDirectory& directory, const Application& application,
                               const StreamSettings& settings) {
  const auto replayer =
      LOCKSTEP_TRY(Replayer::open(directory, application, settings.from_batch, {.loads_all_actors = true}));
  send_frame("start", record_stream_version, std::to_string(replayer->start().batch));
  if (replayer->start().batch != 0) {
    Execution& execution = replayer->execution();
    for (const Address& actor : execution.host(0).unsaved_actors())
      LOCKSTEP_TRY(execution.host(0).save_objects(actor, replayer->start().batch));
    LOCKSTEP_TRY(execution.check_rebuilds());
    SnapshotHeader header = snapshot_header_of(replayer->hashes(), {}, encode(replayer->genesis()));
    header.root = execution.end({}).root;
    LOCKSTEP_TRY(
        save_shards(directory.disk(), settings.saved_snapshot, execution.all_executors(), header, application));
  }
  send_frame("end", 0, StreamEnd().encode());
  return {};
}

/// Has the baseline's executable run write_saved_start(), because this release must not repeat the changes of that one.
/// Returns the snapshot in `scratch`, or an empty string if the replay starts without one.
Result<std::string> request_saved_start(const DataDirectory& directory, const StreamSettings& settings,
                                        const std::string& scratch) {
  const char* const baseline = std::getenv(baseline_variable);
  if (baseline == nullptr) return malformed_stream("environment");
  ReplayProcess saver;
  LOCKSTEP_TRY(saver.start(baseline, {.data = settings.data,
                                      .variation = "save",
                                      .from_batch = settings.from_batch,
                                      .last_batch = std::min(settings.last_batch, directory.last().batch),
                                      .saved_snapshot = scratch,
                                      .start_file = settings.start_file}));
  LOCKSTEP_TRY(saver.advance());
  return saver.start_batch() == 0 ? std::string() : scratch + '/' + snapshot_name(saver.start_batch());
}

/// Returns the value of StreamEnd::root.
std::string final_state_hash(Replayer& replayer, VariedConditions& conditions) {
  std::string hash = replayer.hashes().root.hex();
  if (const std::uint64_t digest = conditions.final_hosted_digest(); digest != 0) hash += fmt::format("+{:x}", digest);
  return hash;
}

Result<void> stream_frames(const Application& application, const StreamSettings& settings) {
  if (settings.last_batch == StreamSettings::endless) become_expendable_child();
  PosixDisk disk;
  auto directory = LOCKSTEP_TRY(DataDirectory::open(disk, settings.data));
  directory = LOCKSTEP_TRY(directory.only(directory.release_at(settings.last_batch), settings.start_file));
  if (settings.variation == "save") return write_saved_start(directory, application, settings);
  const bool migrates = settings.variation == "build" && is_next_release(application, directory);
  std::string snapshot_file = settings.saved_snapshot;
  std::optional<TemporaryDirectory> scratch;
  if (migrates && describes_hosted_objects(directory.manifest())) {
    scratch.emplace(LOCKSTEP_TRY(TemporaryDirectory::create("lockstep-saved")));
    snapshot_file = LOCKSTEP_TRY(request_saved_start(directory, settings, scratch->path()));
  }
  if (migrates) {
    // The comparison matches actors by their names.
    directory = LOCKSTEP_TRY(directory.with_manifest(application.manifest().renamed_as_in(directory.manifest())));
  }
  // The matrix verifies the whole snapshot, and a shadow cannot start again from an earlier one.
  const bool loads_all_actors = !settings.describe_all || settings.last_batch == StreamSettings::endless;
  auto opened = Replayer::open(directory, application, settings.from_batch,
                               {.executors = settings.variation == "executors" ? 3U : 1U,
                                .migrates = migrates,
                                .unskip = settings.variation == "build" ? settings.unskip : InvocationId{},
                                .snapshot_file = snapshot_file,
                                .loads_all_actors = loads_all_actors});
  scratch.reset();
  if (!settings.saved_snapshot.empty() && ::unlink(settings.saved_snapshot.c_str()) == 0)
    ::rmdir(std::filesystem::path(settings.saved_snapshot).parent_path().c_str());
  const auto replayer = LOCKSTEP_TRY(std::move(opened));
  if (settings.saved_snapshot.empty())
    send_frame("start", record_stream_version, std::to_string(replayer->start().batch));

  BatchStreamer streamer(*replayer, settings);
  if (settings.last_batch == StreamSettings::endless) return stream_endlessly(*replayer, streamer, migrates);
  const bool restores = settings.variation == "restore" && !settings.restore_batches.empty();
  const std::uint64_t last = std::min(settings.last_batch, restores ? *settings.restore_batches.begin() : UINT64_MAX);
  const Result<void> ran = replayer->run_through(last);
  if (ran) streamer.flush();
  if (settings.variation == "rebuild") LOCKSTEP_TRY(streamer.conditions().check_rebuilds());
  LOCKSTEP_TRY(ran);
  if (last < settings.last_batch) return continue_in_new_process(*replayer, settings);

  const std::string root = migrates ? "" : final_state_hash(*replayer, streamer.conditions());
  StreamEnd end{
      .root = root, .effects = replayer->hashes().effects.hex(), .shortfall = streamer.conditions().shortfall()};
  if (settings.variation == "restore" && settings.saved_snapshot.empty())
    end.shortfall = "the journal has too few batches to restart from a snapshot";
  if (settings.variation == "repeat") end.verification = LOCKSTEP_TRY(replayer->verify());
  send_frame("end", 0, end.encode());
  return {};
}

}  // namespace

std::string StreamSettings::encode() const {
  return encode_values(record_stream_version, data, variation, from_batch, last_batch, describe_all, described_batches,
                       restore_batches, saved_snapshot, start_file, unskip.text());
}

Result<StreamSettings> StreamSettings::decode(std::string_view text) {
  StreamSettings out;
  std::uint64_t version = 0;
  LOCKSTEP_TRY(decode_values("settings", text, version, out.data, out.variation, out.from_batch, out.last_batch,
                             out.describe_all, out.described_batches, out.restore_batches, out.saved_snapshot));
  if (version != record_stream_version) return malformed_stream("version");

  constexpr std::size_t first_optional = 9;
  const nlohmann::json list = parse_json(text);
  if (list.size() < first_optional + 2) return out;
  std::string unskip;
  LOCKSTEP_TRY(
      decode_values("settings", encode_values(list[first_optional], list[first_optional + 1]), out.start_file, unskip));
  out.unskip = InvocationId::parse(unskip).value_or(InvocationId{});
  return out;
}

std::string StreamEnd::encode() const {
  return encode_values(root, effects, shortfall, verification.verdict, verification.equal_up_to_batch,
                       verification.compared, verification.not_recorded, verification.reason);
}

Result<StreamEnd> StreamEnd::decode(std::string_view text) {
  StreamEnd out;
  Verification& node = out.verification;
  LOCKSTEP_TRY(decode_values("last frame", text, out.root, out.effects, out.shortfall, node.verdict,
                             node.equal_up_to_batch, node.compared, node.not_recorded, node.reason));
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
  for (const FieldChange& change : record.changes) {
    results.push_back({"field", change.path, change.after ? change.after->text : "(removed)",
                       change.after ? change.after->exact : ""});
    if (change.after && change.after->is_unknown) results.back()[3] = unknown_result;
  }
  const auto add_timer = [&](const char* action, const TimerRecord& timer) {
    std::string text = fmt::format("{} at {}", timer.message.text(), time_text(timer.deadline_ns));
    if (timer.period_ns < 0)
      text = fmt::format("{} {}", timer.message.text(), timer_text(timer.deadline_ns, timer.period_ns));
    if (timer.period_ns > 0) text += fmt::format(", every {} ns", timer.period_ns);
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

bool DifferingResult::only_adds_fields() const {
  return !parts.empty() && std::ranges::all_of(parts, [](const std::string& part) { return part.starts_with("+."); });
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
      differing.push_back({kind, name, text, {}, {"-"}});
      continue;
    }
    const auto& [same_kind, same_name, other_text, other_exact] = *match->second;
    if (exact == unknown_result && other_exact == unknown_result)
      return fail(ErrorCode::incomplete, fmt::format("cannot compare the field {} {}", name, text));
    const bool is_abbreviated = text == other_text;
    if (exact != other_exact)
      differing.push_back({kind, name, is_abbreviated ? exact : text, is_abbreviated ? other_exact : other_text,
                           differing_parts(exact, other_exact)});
    unmatched.erase(match);
  }
  for (const auto& [key, result] : unmatched)
    differing.push_back({(*result)[0], (*result)[1], {}, (*result)[2], {"+"}});
  return differing;
}

Result<void> ReplayProcess::start(const std::string& program, const StreamSettings& settings) {
  program_ = program == this_program ? program_invocation_name : program;
  error_output_.reset(::fdopen(::memfd_create("stderr", MFD_CLOEXEC), "w+"));
  int ends[2];
  if (error_output_ == nullptr || pipe2(ends, O_CLOEXEC) != 0)
    return system_failure("capture the output of", program_, errno);
  pipe_.reset(ends[0]);
  const Descriptor write_end(ends[1]);
  Descriptor child_input;
  if (settings.last_batch == StreamSettings::endless) {
    // Unlike a pipe, a socket can be written without the risk of SIGPIPE.
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) != 0)
      return system_failure("create the input of", program_, errno);
    input_.reset(ends[0]);
    child_input.reset(ends[1]);
  }
  const int standard_input = child_input.is_open() ? child_input.get() : ChildOptions::null_device;
  std::vector<std::string> arguments{program_, "replay", "stream", settings.encode()};
  // Pad the argument so that all children get the same length, because the length affects their stack addresses.
  arguments.back().resize((arguments.back().size() / 1024 + 1) * 1024, ' ');
  // Disable address space randomisation in the child, except in the "addresses" variation, which tests whether a
  // handler depends on memory addresses. If a container forbids personality(), all children have random addresses. Such
  // a handler is then reported by the "repeat" variation, which otherwise changes nothing.
  ChildOptions options{.file = program,
                       .arguments = std::move(arguments),
                       .variables = environment_for(settings.variation),
                       .descriptors = {{STDIN_FILENO, standard_input},
                                       {STDOUT_FILENO, ChildOptions::null_device},
                                       {STDERR_FILENO, fileno(error_output_.get())},
                                       {record_stream_descriptor, write_end.get()}},
                       .random_addresses = settings.variation == "addresses"};
  if (settings.variation == "build")
    options.variables.push_back(fmt::format("{}=/proc/{}/exe", baseline_variable, ::getpid()));
  if (settings.delivery_file >= 0) {
    options.variables.push_back(fmt::format("{}=1", deliveries_variable));
    options.descriptors.push_back({deliveries_descriptor, settings.delivery_file});
  }
  child_ = LOCKSTEP_TRY(ChildProcess::start(std::move(options)));
  return {};
}

Result<void> ReplayProcess::advance(std::chrono::seconds patience) {
  const FrameHeader frame = LOCKSTEP_TRY(read_frame(patience));
  if (!start_batch_) {
    LOCKSTEP_TRY(accept_start(frame));
    return advance(patience);
  }
  if (frame.kind == "end") {
    end_ = LOCKSTEP_TRY(StreamEnd::decode(body_));
    batch_ = no_batch;
    body_ = {};
    return {};
  }
  if (frame.kind != "batch" || frame.number <= batch_ || frame.number == no_batch) return not_a_replayer();
  batch_ = frame.number;
  return {};
}

Result<void> ReplayProcess::accept_start(const FrameHeader& frame) {
  if (frame.kind == "start" && frame.number == record_stream_version)
    start_batch_ = parse_decimal<std::uint64_t>(body_);
  if (!start_batch_) return not_a_replayer();
  return {};
}

void ReplayProcess::send(const BatchView& batch) {
  // Only the last output is ever read, so what the handlers have printed must not accumulate.
  if (const int output = fileno(error_output_.get()); queued_.empty() && ::ftruncate(output, 0) == 0)
    ::lseek(output, 0, SEEK_SET);
  queued_.append(reinterpret_cast<const char*>(batch.header), sizeof *batch.header);
  if (!batch.payload.empty()) queued_.append(reinterpret_cast<const char*>(batch.payload.data()), batch.payload.size());
}

/// Ignores errors. If the child has ended, the end of its output shows that.
void ReplayProcess::write_input() {
  if (queued_.empty()) return;
  const std::string_view rest = std::string_view(queued_).substr(written_bytes_);
  const ssize_t bytes = ::send(input_.get(), rest.data(), rest.size(), MSG_DONTWAIT | MSG_NOSIGNAL);
  if (bytes > 0) written_bytes_ += static_cast<std::size_t>(bytes);
  if (written_bytes_ != queued_.size()) return;
  queued_.clear();
  written_bytes_ = 0;
}

Result<std::optional<StreamedBatch>> ReplayProcess::poll() {
  for (;;) {
    const std::optional<FrameHeader> frame = LOCKSTEP_TRY(poll_frame());
    if (!frame) return std::nullopt;
    if (!start_batch_) {
      LOCKSTEP_TRY(accept_start(*frame));
      batch_ = *start_batch_;
      return StreamedBatch{batch_};
    }
    if (frame->number != batch_ + 1 || (frame->kind != "batch" && frame->kind != "hashes")) return not_a_replayer();
    if (frame->kind == "batch") {
      batch_ = frame->number;
      return StreamedBatch{batch_, std::string(take_body()), std::exchange(hashes_, std::nullopt)};
    }
    if (hashes_) return not_a_replayer();
    StreamedHashes& hashes = hashes_.emplace();
    LOCKSTEP_TRY(decode_values("checkpoint", body_, hashes.root, hashes.effects));
  }
}

Result<ReplayProcess::FrameHeader> ReplayProcess::read_frame(std::chrono::seconds patience) {
  for (;;) {
    if (auto frame = LOCKSTEP_TRY(take_frame())) return std::move(*frame);
    LOCKSTEP_TRY(read_more(patience));
  }
}

/// Like read_frame(), but returns nullopt instead of waiting for the child.
Result<std::optional<ReplayProcess::FrameHeader>> ReplayProcess::poll_frame() {
  for (;;) {
    if (auto frame = LOCKSTEP_TRY(take_frame())) return frame;
    write_input();
    pollfd readable{pipe_.get(), POLLIN, 0};
    if (::poll(&readable, 1, 0) <= 0) return std::nullopt;
    LOCKSTEP_TRY(read_more({}));
  }
}

/// Removes the next frame from the buffer if it is complete, and sets body_. Converts an `error` frame to its error.
Result<std::optional<ReplayProcess::FrameHeader>> ReplayProcess::take_frame() {
  const std::string_view line = unread_.substr(0, unread_.find('\n'));
  if (line.size() > max_frame_header_bytes) return not_a_replayer();
  if (line.size() == unread_.size()) return std::nullopt;
  const std::size_t first_space = line.find(' ');
  const std::size_t last_space = line.rfind(' ');
  const auto number = parse_decimal<std::uint64_t>(line.substr(first_space + 1, last_space - first_space - 1));
  const auto bytes = parse_decimal<std::size_t>(line.substr(last_space + 1));
  if (!number || !bytes || *bytes > max_frame_body_bytes) return not_a_replayer();
  if (unread_.size() < line.size() + 1 + *bytes) return std::nullopt;
  const std::string_view kind = line.substr(0, first_space);
  body_ = unread_.substr(line.size() + 1, *bytes);
  unread_.remove_prefix(line.size() + 1 + *bytes);
  if (kind == "error" && *number <= static_cast<std::uint64_t>(ErrorCode::incomplete))
    return fail(static_cast<ErrorCode>(*number), fmt::format("{}: {}", program_, body_));
  return FrameHeader{std::string(kind), *number};
}

Result<void> ReplayProcess::read_more(std::chrono::seconds patience) {
  pollfd readable{pipe_.get(), POLLIN, 0};
  const timespec limit{patience.count(), 0};
  if (patience.count() != 0 && ppoll(&readable, 1, &limit, nullptr) == 0)
    return fail(ErrorCode::incomplete,
                fmt::format("{} made no progress for {} s after batch {}; a handler may be in an endless loop",
                            program_, patience.count(), batch_));
  char piece[64U << 10U];
  const ssize_t bytes = ::read(pipe_.get(), piece, sizeof piece);
  if (bytes == 0) return explain_exit();
  if (bytes < 0) return errno == EINTR ? Result<void>() : system_failure("read the output of", program_, errno);
  buffer_.erase(0, buffer_.size() - unread_.size());
  unread_ = buffer_.append(piece, static_cast<std::size_t>(bytes));
  return {};
}

std::unexpected<Error> ReplayProcess::explain_exit() {
  const ExitStatus status = child_.wait();
  if (!start_batch_ && status.signal == 0) return not_a_replayer();
  const std::string output = last_output();
  return fail(output.contains(crash_report_phrase) ? ErrorCode::diverged : ErrorCode::incomplete,
              fmt::format("{} {}{}", program_, status.text(), output));
}

std::unexpected<Error> ReplayProcess::not_a_replayer() const {
  return fail(
      ErrorCode::incompatible,
      fmt::format(
          "{} did not replay the journal; it must be a build of this application with the same version of lockstep{}",
          program_, last_output()));
}

/// Returns a newline and the child's crash report, or else its last line on stderr. Empty if the child printed nothing.
std::string ReplayProcess::last_output() const {
  constexpr off_t max_bytes = 64 << 10;
  const int file = fileno(error_output_.get());
  std::string text(max_bytes, '\0');
  const ssize_t bytes = pread(file, text.data(), text.size(), std::max<off_t>(0, lseek(file, 0, SEEK_END) - max_bytes));
  if (bytes <= 0) return "";
  text.resize(static_cast<std::size_t>(bytes));
  if (text.ends_with('\n')) text.pop_back();
  return '\n' + text.substr(text.rfind('\n', text.rfind(crash_report_phrase)) + 1);
}

std::optional<Checkpoint> run_committed_batch(Execution& execution, const BatchView& batch) {
  BatchPool& pool = execution.pool();
  const bool has_room = pool.can_open(batch.header->index);
  LOCKSTEP_ASSERT(has_room && execution.executors() == 1, "one executor must have run all earlier batches");
  pool.add_committed(batch);
  while (pool.executed_by_all() < batch.header->index) execution.agent(0).do_work({});
  return execution.collector().poll();
}

Result<void> stream_replay(const Application& application, std::string_view settings) {
  const auto decoded = LOCKSTEP_TRY(StreamSettings::decode(settings));
  auto done = stream_frames(application, decoded);
  if (!done) send_frame("error", static_cast<std::uint64_t>(done.error().code), done.error().message);
  return done;
}

}  // namespace lockstep
