// SPDX-License-Identifier: Apache-2.0
#include "replay/debugger/gdb/gdb.hpp"

#include <fmt/format.h>
#include <unistd.h>

#include <array>
#include <cerrno>
#include <filesystem>
#include <fstream>
#include <iostream>

#include "actors/src/state/state_reader.hpp"
#include "base/child_process.hpp"
#include "base/error.hpp"
#include "base/json_text.hpp"
#include "base/temporary_directory.hpp"
#include "lockstep/actor.hpp"
#include "replay/core/actor_names.hpp"
#include "replay/core/replayer.hpp"
#include "replay/debugger/hosted_tracker.hpp"
#include "replay/debugger/invocation_recorder.hpp"
#include "replay/gdb_modules.hpp"
#include "runtime/crash/source_finder.hpp"
#include "runtime/executor/diagnostics/observers.hpp"
#include "runtime/executor/diagnostics/trap_reporter.hpp"

namespace lockstep::gdb {
namespace {

/// Converts gdb's description of a type, [NAME, BYTES, ALIGNMENT], to a StateType. NAME is a lockstep class such as
/// "Vector", or a StateType::kind such as "int".
StateType state_type_of(const nlohmann::json& type) {
  static constexpr std::pair<std::string_view, std::string_view> kinds[] = {
      {"Vector", ContainerTraits<Vector<int>>::kind},     {"Ring", ContainerTraits<Ring<int>>::kind},
      {"Map", ContainerTraits<Map<int, int>>::kind},      {"HashMap", ContainerTraits<HashMap<int, int>>::kind},
      {"Optional", ContainerTraits<Optional<int>>::kind}, {"Pool", ContainerTraits<Pool<int>>::kind},
      {"String", ContainerTraits<String>::kind},          {"Fixed", ContainerTraits<Fixed<2>>::kind}};
  StateType result{type.at(0), type.at(1), type.at(2)};
  for (const auto& [name, kind] : kinds) {
    if (name == result.kind) result.kind = kind;
  }
  return result;
}

Address actor_of(const nlohmann::json& request) {
  return {request.at("actor").at(0), 0, request.at("actor").at(1),
          StringKey::of(request.at("actor").at(2).get<std::string>())};
}

/// Locates the value at `path`, and each value that contains it, in the actor's memory (`image`). Returns a JSON array
/// with the offset and the current bytes of each. Values that no longer exist are omitted.
nlohmann::json stored_ranges(const StateView& actor, std::span<const std::byte> image, std::string_view path) {
  auto ranges = nlohmann::json::array();
  for (std::size_t end = path.size(); end != 0 && end != std::string_view::npos;
       end = path.find_last_of(".[", end - 1)) {
    try {
      detail::StateWalk walk;
      const std::string_view bytes = detail::StateReader(actor[path.substr(0, end)], walk).bytes();
      ranges.push_back({bytes.data() - reinterpret_cast<const char*>(image.data()),
                        std::vector<std::uint8_t>(bytes.begin(), bytes.end())});
    } catch (const StateError&) {
      continue;  // This prefix of the path names no value, or it ends in the middle of a map key.
    }
  }
  return ranges;
}

Result<bool> is_request(const DataDirectory& directory, const Position& position) {
  auto reader = LOCKSTEP_TRY(JournalReader::open(directory.disk(), directory.path(), position.batch));
  const auto batch = LOCKSTEP_TRY(reader.next());
  if (!batch) return false;
  for (RecordCursor records(batch->payload); const auto record = records.next();) {
    if (record->header->seq == position.seq) return record->header->kind == RecordKind::message;
  }
  return false;
}

/// Lists the traps that exceptions cause.
struct ThrownTraps final : TrapSink {
  void on_trap(const TrapReport& report) override {
    if (report.kind != TrapKind::exception || report.batch < first_batch) return;
    const std::vector<std::uintptr_t> stack(report.stack.begin(), report.stack.end());
    all.push_back({{"batch", report.batch}, {"seq", report.seq}, {"stack", stack}});
  }

  std::uint64_t first_batch = 0;
  nlohmann::json all = nlohmann::json::array();
};

Result<void> check_debugger(const std::string& debugger) {
  auto probe = ChildProcess::start({debugger, {debugger, "-nx", "-batch", "-ex", "python gdb.BreakpointLocation"}});
  if (!probe)
    return fail(ErrorCode::unsupported,
                probe.error().message + "; install gdb (apt install gdb), or pass its path with --gdb");
  if (probe->wait().shell_status() == 0) return {};
  return fail(ErrorCode::unsupported, fmt::format("{} is not gdb 13 or newer with Python support; install the full gdb "
                                                  "package, or pass another path with --gdb",
                                                  debugger));
}

/// Writes the Python package to a new directory and returns the directory. gdb deletes the directory later.
Result<std::string> write_package() {
  std::string directory = LOCKSTEP_TRY(make_temporary_directory("lockstep-gdb"));
  std::filesystem::create_directory(directory + "/lockstep_gdb");
  for (const auto& [name, text] : python_modules) {
    const std::string path = fmt::format("{}/lockstep_gdb/{}", directory, name);
    if (!(std::ofstream(path) << text).flush()) return system_failure("write", path, errno);
  }
  return directory;
}

}  // namespace

// debuggee.py declares the same three types.
enum class Event : std::uint64_t { ready, before_handler, arena_grew, after_handler, no_handler, missed, end };
enum class Goal : std::uint64_t { next, invocation, request, record };

struct Control {
  // Written by gdb.
  /// The latest batch from which the replay may start. The replay overwrites it with the batch actually used.
  std::uint64_t start_batch;
  InvocationId unskip;
  Goal goal;
  InvocationId goal_id;  ///< Only the batch is set, unless the goal is an invocation.
  std::uint64_t goal_seq;
  /// Lets gdb wait for actor memory that does not exist yet. If not 0, the replay pauses with the event `arena_grew`
  /// once the actor's arena has grown past this offset.
  std::uint64_t awaited_offset;

  // Written by the replay.
  Event event;
  InvocationId id;
  InvocationId previous;  ///< The invocation that began before `id`. Between handlers, the latest one.
  std::uint64_t seq, actor_type, actor_key, message_type, kind;
  StringKey string_key;
  std::uintptr_t handler, payload;
  std::uint64_t payload_bytes;
  std::uint64_t piece_count;                            ///< 0 between handlers.
  std::array<std::array<std::uint64_t, 2>, 64> pieces;  ///< Address and size of each contiguous part of the arena.
  std::uint64_t upkeep_depth;                           ///< Not 0 while a hosted object is being saved or rebuilt.
  /// For each Hosted of the running actor, its address and that of the pointer to its object. The rest is 0.
  std::array<std::array<std::uint64_t, 2>, 32> objects;
};
static_assert(sizeof(Control) == 1784);

extern "C" {
[[gnu::used]] Control lockstep_gdb_control{};

[[gnu::noinline, gnu::used]] void lockstep_gdb_pause() {
  asm volatile("" : : "r"(&lockstep_gdb_control) : "memory");
}

/// Tells gdb that Control::upkeep_depth has changed. The `nop` keeps a linker from merging the two functions.
[[gnu::noinline, gnu::used]] void lockstep_gdb_upkeep() {
  asm volatile("nop" : : "r"(&lockstep_gdb_control) : "memory");
}
}

namespace {

/// Stores a description of each handler call in the global lockstep_gdb_control, which gdb reads. Doing so for every
/// call lets gdb's pretty-printers work at the user's own breakpoints. Pauses only at the call that gdb asked for.
class ControlUpdater final : public DeliveryObserver, public InvocationObserver {
 public:
  explicit ControlUpdater(const OnProgress& on_progress, const Replayer* replayer = nullptr)
      : on_progress_(on_progress), replayer_(replayer) {}

  void pause_for(Event event) {
    if (has_met_damage_) return;
    if (event != Event::ready) on_progress_(std::nullopt);
    control_.event = event;
    lockstep_gdb_pause();
  }

  void begin_delivery(const ObservedDelivery& observed) override {
    control_.id = observed.id;
    control_.kind = static_cast<std::uint64_t>(observed.kind);
    control_.seq = observed.delivery.cause_seq;
    at_goal_ = is_goal(observed.id, observed.kind);
    has_run_ = false;
    if (is_exact() && observed.id.batch > control_.goal_id.batch) pause_for(Event::missed);
  }
  void end_delivery(const ObservedDelivery&, std::span<const std::byte>) override {
    if (at_goal_ && is_exact() && !has_run_) pause_for(Event::no_handler);
  }

  void before(const Invocation& invocation) override {
    if (invocation.delivery.is_invoked) {
      control_.previous = latest_;
      at_goal_ = is_goal(invocation.info.id, invocation.info.kind);
    }
    has_run_ = true;
    latest_ = invocation.info.id;
    running_.push_back({invocation, control_.previous, at_goal_});
    if (at_goal_ && invocation.is_first) rebuild_objects(invocation.actor);
    describe(invocation);
    if (at_goal_) pause_for(Event::before_handler);
  }
  void after(TrapKind, std::span<const std::byte>) override {
    if (at_goal_) pause_for(Event::after_handler);
    running_.pop_back();
    if (!running_.empty()) {
      control_.previous = running_.back().previous;
      at_goal_ = running_.back().is_goal;
      return describe(running_.back().invocation);
    }
    control_.previous = latest_;
    control_.piece_count = 0;
    arena_ = nullptr;
  }

  void before_save(const Actor&, const detail::HostedField&) override { set_upkeep(control_.upkeep_depth + 1); }
  void after_save(const Actor&, const detail::HostedField&) override { set_upkeep(control_.upkeep_depth - 1); }
  void before_rebuild(const detail::Rebuild&) override { set_upkeep(control_.upkeep_depth + 1); }
  void after_rebuild(const detail::Rebuild&) override { set_upkeep(control_.upkeep_depth - 1); }

  void after_load() override {
    has_met_damage_ = replayer_->has_damaged_actor();
    if (has_met_damage_ && at_goal_ && !running_.empty())
      fmt::print(stderr,
                 "warning: this handler needs an actor that is damaged in the snapshot, so it now fails only "
                 "in this replay; use `continue`\n");
  }

  void on_write_event(const Arena& arena, WriteEvent, std::uint64_t, std::uint64_t) override {
    if (&arena == arena_) publish_objects();
    if (&arena != arena_ || arena.header().high_water_bytes == published_bytes_) return;
    publish_pieces();
    if (control_.awaited_offset != 0 && control_.awaited_offset < published_bytes_ && at_goal_)
      pause_for(Event::arena_grew);
  }

 private:
  struct Running {
    Invocation invocation;
    InvocationId previous;
    bool is_goal;
  };

  void describe(const Invocation& invocation) {
    const Actor& actor = invocation.actor;
    const Delivery& delivery = invocation.delivery;
    control_.id = invocation.info.id;
    control_.kind = static_cast<std::uint64_t>(invocation.info.kind);
    control_.actor_type = delivery.target.type;
    control_.actor_key = delivery.target.key;
    control_.string_key = delivery.target.string_key;
    control_.message_type = delivery.message_type;
    if (delivery.is_outcome() && delivery.failure == TrapKind::none)
      control_.message_type = actor.type->find_call(delivery.message_type)->answer_type;
    control_.handler = reinterpret_cast<std::uintptr_t>(invocation.handler.handle);
    control_.payload = reinterpret_cast<std::uintptr_t>(delivery.payload.data());
    control_.payload_bytes = delivery.payload.size();
    arena_ = actor.arena;
    publish_pieces();
    if (control_.objects[0][0] != 0) control_.objects = {};
    publish_objects();
  }

  void set_upkeep(std::uint64_t depth) {
    control_.upkeep_depth = depth;
    if (control_.goal == Goal::next) lockstep_gdb_upkeep();  // The user's breakpoints are off for other goals.
  }

  void publish_objects() {
    const Actor& actor = running_.back().invocation.actor;
    for (std::size_t i = 0; i < std::min(actor.type->hosted.size(), control_.objects.size()); ++i) {
      const detail::HostedField& field = actor.type->hosted[i];
      const detail::LiveObject* const live = live_object_of(actor, field);
      control_.objects[i] = {reinterpret_cast<std::uintptr_t>(actor.root() + field.offset),
                             live == nullptr ? 0 : reinterpret_cast<std::uintptr_t>(&live->object)};
    }
  }

  [[nodiscard]] bool is_exact() const { return control_.goal == Goal::invocation || control_.goal == Goal::request; }

  [[nodiscard]] bool is_goal(const InvocationId& id, InvocationKind kind) const {
    switch (control_.goal) {
      case Goal::invocation:
        return id == control_.goal_id;
      case Goal::request:
        return kind == InvocationKind::request && control_.seq == control_.goal_seq;
      case Goal::record:
        return id.batch >= control_.goal_id.batch && kind != InvocationKind::invoked &&
               (kind != InvocationKind::request || control_.seq >= control_.goal_seq);
      case Goal::next:
        break;
    }
    return true;
  }

  void publish_pieces() {
    control_.piece_count = published_bytes_ = 0;
    while (published_bytes_ < arena_->header().high_water_bytes && control_.piece_count < control_.pieces.size()) {
      const std::span<std::byte> piece = arena_->piece_at(published_bytes_);
      control_.pieces[control_.piece_count++] = {reinterpret_cast<std::uintptr_t>(piece.data()), piece.size()};
      published_bytes_ += piece.size();
    }
  }

  const OnProgress& on_progress_;
  const Replayer* replayer_;  // Null until the replay is open.
  bool has_met_damage_ = false;
  Control& control_ = lockstep_gdb_control;
  const Arena* arena_ = nullptr;
  std::uint64_t published_bytes_ = 0;
  bool at_goal_ = false;
  bool has_run_ = false;  // The current delivery has run a handler.
  InvocationId latest_;
  std::vector<Running> running_;
};

}  // namespace

Result<void> run_debuggee(const DataDirectory& directory, const Application& application,
                          const OnProgress& on_progress) {
  Control& control = lockstep_gdb_control;
  ControlUpdater(on_progress).pause_for(Event::ready);
  ReplayerOptions options;
  options.unskip = control.unskip;
  options.on_progress = [&](std::uint64_t seq) {
    if (control.id.batch < control.goal_id.batch) on_progress(seq);
  };
  auto opened = LOCKSTEP_TRY(Replayer::open(directory, application, control.start_batch, options));
  return retry_before_damage(opened, [&](Replayer& replayer) -> Result<void> {
    if (control.goal == Goal::next && control.id.is_valid()) {  // Return to where an earlier attempt failed.
      control.goal = Goal::invocation;
      control.goal_id = control.id;
    }
    ControlUpdater updater(on_progress, &replayer);
    control.start_batch = replayer.start().batch;
    replayer.execution().executor(0).observe_deliveries(&updater);
    replayer.execution().host(0).observe_invocations(&updater);
    if (control.goal_id.batch > control.start_batch + 1) {
      LOCKSTEP_TRY(replayer.run_through(control.goal_id.batch - 1));
      const Verification so_far = LOCKSTEP_TRY(replayer.verify_here());
      if (so_far.verdict == Verification::Verdict::diverged)
        fmt::print(stderr, "warning: the replayed state differs from the node's: {}\n", so_far.reason);
    }
    LOCKSTEP_TRY(replayer.run_to(directory.last()));
    updater.pause_for(Event::end);
    return {};
  });
}

void Inspector::serve(std::FILE* replies) {
  replies_ = replies;
  for (std::string line; std::getline(std::cin, line);) {
    const Json request = parse_json(line);
    bytes_.resize(request.at("bytes"));
    std::cin.read(reinterpret_cast<char*>(bytes_.data()), std::ssize(bytes_));
    try {
      reply(answer(request));
    } catch (const StateError& error) {
      reply(fail(ErrorCode::corrupt, error.what()));
    }
  }
}

void Inspector::reply(const Result<Json>& result) {
  on_progress_(std::nullopt);
  fmt::print(replies_, "{}\n", json_text(result ? Json{{"result", *result}} : Json{{"error", result.error().message}}));
  std::fflush(replies_);
}

Result<Inspector::Json> Inspector::answer(const Json& request) {
  const std::string method = request.at("method");
  if (method == "position") return position(request);
  if (method == "invocation") return invocation(request);
  if (method == "image") return image();
  if (method == "container") return container(request);
  if (method == "state") return state(request);
  if (method == "user_frame") return user_frame(request);
  if (method == "user_frames") return user_frames(request);
  if (method == "thrown_traps") return thrown_traps(request);
  if (method == "next_change") return next_change(request);
  if (method == "message_names") return Json(directory_.decoder().names());
  if (method == "message")
    return Json(LOCKSTEP_TRY(directory_.decoder().json(name_id(request.at("type").get<std::string>()), bytes_)));
  return fail(ErrorCode::usage, fmt::format("unknown inspector method '{}'", method));
}

Result<Inspector::Json> Inspector::position(const Json& request) const {
  const Position found = LOCKSTEP_TRY(directory_.resolve(request.at("text").get<std::string>()));
  const InvocationId id = found.invocation.value_or(InvocationId{found.batch});
  const bool names_request = found.batch > directory_.first().batch && LOCKSTEP_TRY(is_request(directory_, found));
  return Json{{"id", {id.batch, id.shard, id.ordinal}},
              {"seq", found.seq},
              {"goal", found.invocation ? "invocation"
                       : names_request  ? "request"
                                        : "record"}};
}

Result<Inspector::Json> Inspector::invocation(const Json& request) const {
  const std::uint32_t type = request.at("message_type");
  const InvocationRecord record{
      .id = *InvocationId::parse(request.at("id").get<std::string>()),
      .kind = request.at("kind"),
      .actor = directory_.name_of(actor_of(request)),
      .message = {directory_.decoder().name(type), directory_.decoder().json(type, bytes_).value_or("")}};
  return Json(record.heading());
}

Result<Inspector::Json> Inspector::image() {
  image_.swap(bytes_);
  // gdb learns that the arena has grown only at the handler's next write, so its copy can lack the newest blocks. Those
  // blocks are still zero, so pad the copy with zeros.
  const auto& header = *reinterpret_cast<const ArenaHeader*>(image_.data());
  arena_bytes_ = std::min(header.high_water_bytes, header.capacity_bytes());
  image_.resize(arena_bytes_);
  return Json(arena_bytes_);
}

Result<Inspector::Json> Inspector::container(const Json& request) {
  std::vector<StateType> types{state_type_of(request.at("type"))};
  types[0].parameter = request.at("parameter");
  for (const Json& element : request.at("elements")) {
    types[0].parts.push_back({.type = static_cast<std::uint32_t>(types.size())});
    types.push_back(state_type_of(element));
  }
  const StateDescriptor descriptor(types);
  // StateView reads from a single buffer, but the object that gdb asks about may be on the stack or in registers.
  // Append the object's bytes to the copy of the arena.
  image_.resize(arena_bytes_);
  image_.append_range(bytes_);
  const StateView view(descriptor, image_, arena_bytes_);
  if (types.size() == 1) return Json{{"text", view.text()}};
  Json entries = Json::array();
  for (const StateEntry& entry : view.entries(0, request.at("limit")))
    entries.push_back({entry.key ? entry.key->offset() : entry.index.value_or(0), entry.value.offset()});
  return Json{{"size", view.size()}, {"entries", entries}, {"object_offset", arena_bytes_}};
}

/// Parses the request's state path. If the path lacks a TYPE/KEY prefix, it refers to the actor that the request names.
Result<ActorPath> Inspector::path_of(const Json& request) const {
  const std::string text = request.at("path");
  if (text.find('/') < text.find('[')) return parse_actor_path(directory_.manifest(), text);
  return parse_actor_path(directory_.manifest(), join_state_path(directory_.name_of(actor_of(request)), text));
}

Result<Inspector::Json> Inspector::state(const Json& request) const {
  const ActorPath path = LOCKSTEP_TRY(path_of(request));
  if (path.actor != actor_of(request))
    return fail(ErrorCode::usage,
                fmt::format("the running actor is {}; use the `state show` command of this program for other actors",
                            directory_.name_of(actor_of(request))));
  const StateDescriptor& descriptor = *directory_.descriptor_of(path.actor.type);
  AsideSaver saver;
  AsideSaver::Image shown = std::span(image_).first(arena_bytes_);
  if (!hosted_paths(descriptor, path.field).empty())
    shown = LOCKSTEP_TRY(saver.save(*application_.actor(path.actor.type), shown));
  return Json(StateView(descriptor, shown)[path.field].text(request.at("limit")));
}

Result<Inspector::Json> Inspector::user_frame(const Json& request) {
  for (const Json& offset : request.at("stack")) {
    for (const SourceFrame& frame :
         symbolizer_.frames(reinterpret_cast<std::uintptr_t>(&lockstep_gdb_pause) + offset.get<std::uintptr_t>())) {
      // Also skip generated code: the optimiser can attribute a store to an inlined message accessor.
      if (frame.line != 0 && frame.is_user_code())
        return Json{{"function", qualified_name(frame.function)}, {"file", frame.file}, {"line", frame.line}};
    }
  }
  return Json();
}

Inspector::Json Inspector::user_frames(const Json& request) {
  Json indexes = Json::array();
  const Json& frames = request.at("frames");
  for (std::size_t i = 0; i != frames.size(); ++i) {
    const SourceFrame frame{.function = frames[i].at(0), .file = frames[i].at(1)};
    if (is_outside_handler(frame.function)) break;
    if (frame.is_user_code()) indexes.push_back(i);
  }
  return indexes;
}

Result<Inspector::Json> Inspector::thrown_traps(const Json& request) {
  constexpr std::uint64_t max_batches = 10'000;  // The user may stop long before the journal ends.
  ThrownTraps traps;
  traps.first_batch = request.at("batch");
  const std::uint64_t last_batch = std::min(directory_.last().batch, traps.first_batch + max_batches);

  ReplayerOptions options;
  options.unskip = InvocationId::parse(request.at("unskip").get<std::string>()).value_or(InvocationId{});
  auto opened = LOCKSTEP_TRY(Replayer::open(directory_, application_, traps.first_batch - 1, options));
  LOCKSTEP_TRY(retry_before_damage(opened, [&](Replayer& replayer) {
    traps.all.clear();
    replayer.execution().host(0).traps().report_to(&traps);
    return replayer.run_through(last_batch, [&] { return !traps.all.empty(); });
  }));

  const Json through = traps.all.empty() ? Json(last_batch) : traps.all.back().at("batch");
  return Json{{"through", through}, {"traps", traps.all}};
}

Result<Inspector::Json> Inspector::next_change(const Json& request) {
  const ActorPath path = LOCKSTEP_TRY(path_of(request));
  const std::string actor = directory_.name_of(path.actor);
  const std::string name = join_state_path(actor, path.field);
  const InvocationId from = *InvocationId::parse(request.at("id").get<std::string>());
  const bool includes_from = request.at("reported") != name;
  ReplayerOptions options;
  options.on_progress = on_progress_;
  options.unskip = InvocationId::parse(request.at("unskip").get<std::string>()).value_or(InvocationId{});
  auto opened = LOCKSTEP_TRY(Replayer::open(directory_, application_, from.batch - 1, options));
  bool started = false;
  bool found = false;
  const auto select = [&](const InvocationRecord& record) {
    started |= record.id == from;
    const bool in_range = started && !found && (includes_from || record.id != from);
    return in_range && record.address == path.actor ? RecordDetail::full : RecordDetail::none;
  };
  const auto receive = [&](InvocationRecord&& record) {
    const auto change = std::ranges::find_if(record.changes, [&](const FieldChange& each) {
      return path_contains(path.field, each.path) || path_contains(each.path, path.field);
    });
    if (record.address != path.actor || change == record.changes.end()) return;
    found = true;
    const auto after = opened->image(path.actor);
    if (!after) return reply(std::unexpected(after.error()));
    const StateDescriptor& descriptor = *directory_.descriptor_of(path.actor.type);
    const std::string& innermost = path_contains(path.field, change->path) ? change->path : path.field;
    const bool is_hosted = is_hosted_path(descriptor, innermost);
    // Reply now, because a later handler of the batch could crash. gdb ends this process after the first reply.
    reply(Json{{"id", {record.id.batch, record.id.shard, record.id.ordinal}},
               {"path", name},
               {"text", actor + (change->path.empty() ? "" : ".") + change->text()},
               {"hosted", is_hosted},
               {"ranges",
                after->empty() || is_hosted ? Json::array() : stored_ranges({descriptor, *after}, *after, innermost)}});
  };
  LOCKSTEP_TRY(retry_before_damage(opened, [&](Replayer& replayer) {
    started = false;
    InvocationRecorder recorder(replayer, select, receive);
    recorder.focus_on(path);
    return replayer.run_through(directory_.last().batch, [&] { return found; });
  }));
  return fail(ErrorCode::usage, fmt::format("{} does not change again before the end of the journal", name));
}

Result<void> launch(const LaunchOptions& options) {
  LOCKSTEP_TRY(check_debugger(options.debugger));
  const std::string package = LOCKSTEP_TRY(write_package());
  const std::vector<std::string> replay{std::filesystem::read_symlink("/proc/self/exe"), "replay", "gdb", "--data",
                                        std::filesystem::absolute(options.data)};
  // Quote the arguments as JSON, because JSON strings and arrays are also valid Python literals.
  const std::string start = fmt::format(
      "python import sys; sys.path.insert(0, {0}); import lockstep_gdb.commands; lockstep_gdb.commands.start({0}, {1}, "
      "{2}, {3})",
      json_text(package), json_text(replay), json_text(options.position), json_text(options.watch));
  std::vector<std::string> command{options.debugger, "-quiet", replay.front(), "-ex", start};
  command.append_range(options.arguments);
  prepare_for_exec();
  execvp(options.debugger.c_str(), argv_of(command).data());
  return system_failure("run", options.debugger, errno);
}

}  // namespace lockstep::gdb
