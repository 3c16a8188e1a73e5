// SPDX-License-Identifier: Apache-2.0
#include "replay/gdb/inspector.hpp"

#include <fmt/format.h>

#include <iostream>

#include "base/json_text.hpp"
#include "lockstep/actor.hpp"
#include "lockstep/detail/state_reader.hpp"
#include "replay/history/invocation_recorder.hpp"
#include "replay/state/state_names.hpp"

namespace lockstep::gdb {
namespace {

/// Converts gdb's description of a type, [NAME, BYTES, ALIGNMENT], to a StateType. NAME is a lockstep class such as
/// "Vector", or "int", "uint" or "struct".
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
  return {request.at("actor").at(0), 0, request.at("actor").at(1)};
}

bool path_contains(std::string_view outer, std::string_view inner) {
  return outer.empty() || outer == inner ||
         (inner.starts_with(outer) && std::string_view(".[").contains(inner[outer.size()]));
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

}  // namespace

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
  image_.insert(image_.end(), bytes_.begin(), bytes_.end());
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
  return Json(StateView(*directory_.descriptor_of(path.actor.type), image_)[path.field].text(request.at("limit")));
}

Result<Inspector::Json> Inspector::user_frame(const Json& request) {
  for (const Json& offset : request.at("stack")) {
    for (const SourceFrame& frame :
         symbolizer_.frames(reinterpret_cast<std::uintptr_t>(&lockstep_gdb_pause) + offset.get<std::uintptr_t>())) {
      // Also skip generated code: the optimiser can attribute a store to an inlined message accessor.
      if (frame.line != 0 && !frame.is_library() && !frame.file.ends_with("_generated.h"))
        return Json{{"function", qualified_name(frame.function)}, {"file", frame.file}, {"line", frame.line}};
    }
  }
  return Json();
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
  const auto replayer = LOCKSTEP_TRY(Replayer::open(directory_, application_, from.batch - 1, options));
  bool started = false;
  bool found = false;
  const auto select = [&](const InvocationRecord& record) {
    started |= record.id == from;
    const bool in_range = started && !found && (includes_from || record.id != from);
    return in_range && record.address == path.actor ? RecordDetail::full : RecordDetail::none;
  };
  const InvocationRecorder recorder(*replayer, select, [&](InvocationRecord&& record) {
    const auto change = std::ranges::find_if(record.changes, [&](const FieldChange& each) {
      return path_contains(path.field, each.path) || path_contains(each.path, path.field);
    });
    if (change == record.changes.end()) return;
    found = true;
    const auto after = replayer->state(path.actor);
    const std::string& innermost = path_contains(path.field, change->path) ? change->path : path.field;
    // Reply now, because a later handler of the batch could crash. gdb ends this process after the first reply.
    reply(Json{{"id", {record.id.batch, record.id.shard, record.id.ordinal}},
               {"path", name},
               {"text", actor + (change->path.empty() ? "" : ".") + change->text()},
               {"ranges", after ? stored_ranges(*after, replayer->image(path.actor), innermost) : Json::array()}});
  });
  LOCKSTEP_TRY(replayer->run_through(directory_.last().batch, [&] { return found; }));
  return fail(ErrorCode::usage, fmt::format("{} does not change again before the end of the journal", name));
}

}  // namespace lockstep::gdb
