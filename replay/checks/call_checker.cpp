// SPDX-License-Identifier: Apache-2.0
#include "replay/checks/call_checker.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <nlohmann/json.hpp>

#include "replay/checks/lint/rules.hpp"

namespace lockstep {
namespace {

constexpr const char* too_many_call_sites =
    "made allowed calls from too many places to check the rest; divide the work among messages";

/// Returns true for a function whose calls cannot affect a handler's result.
bool is_exempt_function(const std::string& name) {
  static constexpr std::array allocators{"aligned_alloc", "calloc",   "cfree",          "free",
                                         "malloc",        "memalign", "posix_memalign", "realloc"};
  static constexpr std::array prefixes{
      // Allocators.
      "je_", "mi_", "_mi_", "tcmalloc::",
      // Sanitizers.
      "__asan", "__lsan", "__sanitizer", "__tsan", "__ubsan",
      // Test frameworks.
      "boost::test_tools::", "boost::unit_test::", "Catch::", "doctest::", "testing::internal::",
      // The runtime measures and logs saves and rebuilds. The backtrace of a hosted class ends before these frames.
      "lockstep::HostedObjects::", "lockstep::HostedChecker::", "lockstep::detail::LiveObject",
      // The logger behind Context::log(). It reads the clock only to time its own waits, which cannot affect state.
      "lockstep::ActorLog", "lockstep::RecordLog"};
  const std::string_view plain = std::string_view(name).substr(name.starts_with("__libc_") ? 7 : 0);
  return std::ranges::count(allocators, plain) != 0 || name.contains("operator new") ||
         name.contains("operator delete") ||
         std::ranges::any_of(prefixes, [&](const char* prefix) { return name.starts_with(prefix); });
}

/// Recognises an allocator library such as libjemalloc by its file name. Looking for malloc() on the stack is not
/// enough: after a tail call, its frame is gone and only the library's unnamed internal functions remain.
bool is_allocator_library(std::string_view path) {
  const std::string_view file = path.substr(path.rfind('/') + 1);
  return file.contains("malloc") && file.contains(".so");
}

/// Returns true for a function that makes a call only on behalf of its caller.
bool is_runtime_function(const std::string& name, const std::string& object) {
  return lint::matches(name, "std::* __* *log_and_forward") ||
         lint::matches(object, "*/lib@(c|stdc++|c++|?san).so* *vdso*");
}

/// Returns the text that follows "forbidden call in ACTOR: the handler of MESSAGE at seq N ".
std::string explain_call(const LoggedCall& call) {
  switch (call.kind) {
    case CallKind::clock:
      return fmt::format("read the clock ({}); use cx.now()", call.name);
    case CallKind::entropy:
      return fmt::format("read a random source ({}); use cx.random()", call.name);
    case CallKind::environment:
      return fmt::format("read the environment ({}); send the value in a message", call.name);
    case CallKind::file:
      return fmt::format("used a file or socket ({}); move the I/O to a client", call.name);
    case CallKind::thread:
      return fmt::format("started a thread or process ({}); divide the work among actors", call.name);
    case CallKind::system:
      break;
  }
  return fmt::format("made system call {}; use only the actor's state, the message and Context", call.number);
}

}  // namespace

std::string ForbiddenCall::text() const {
  std::string caller = seq ? fmt::format("the handler of {} at seq {}", message, *seq) : "the query " + message;
  if (message.empty()) caller = fmt::format("a hosted object, in a save or rebuild after seq {},", seq.value_or(0));
  const std::string hint = exemption.empty()
                               ? ""
                               : "\n    if the call only initialises the library, use the library once in main()"
                                 "\n    if the call cannot affect a result, add to the actor's exemptions: " +
                                     exemption;
  return fmt::format("forbidden call in {}: {} {}{}{}", actor, caller, what, backtrace_text(), hint);
}

std::string ForbiddenCall::backtrace_text() const {
  std::string lines;
  for (std::size_t i = 0; i < backtrace.size(); ++i) lines += fmt::format("\n    #{} {}", i, backtrace[i]);
  return lines;
}

void to_json(nlohmann::json& out, const ForbiddenCall& call) {
  out = {{"actor", call.actor}, {"message", call.message}, {"what", call.what}, {"backtrace", call.backtrace}};
  if (!call.exemption.empty()) out["exemption"] = call.exemption;
  if (call.seq) out["seq"] = *call.seq;
}

CallChecker::CallChecker(HostHandle host) : ChainedObserver(host) {
  log_library_calls();
}

void CallChecker::enter(const Actor& actor, const Handler& handler, const Delivery& delivery) {
  enter_hosted(actor.address());
  handler_ = &handler;
  if (!handler.is_query()) seq_ = delivery.cause_seq;
}

void CallChecker::enter_hosted(const Address& actor) {
  type_ = observed_host().application().actor(actor.type);
  actor_ = actor;
  handler_ = nullptr;
  log_.start();
  CallTraps::arm();
}

void CallChecker::leave() {
  CallTraps::disarm();
  const std::span<const LoggedCall> calls = log_.stop();
  // Report a call with a known name in preference to a bare system call number. For example, pthread_create() should be
  // reported as starting a thread, although it first makes a system call to set a signal handler.
  for (const bool is_named : {true, false})
    for (const LoggedCall& call : calls)
      if (!finding_ && (call.name != nullptr) == is_named) finding_ = check(call);
  if (!finding_ && calls.size() == CallLog::capacity) finding_ = describe(too_many_call_sites);
}

std::optional<ForbiddenCall> CallChecker::check(const LoggedCall& call) {
  const std::string name = call.name != nullptr ? call.name : std::to_string(call.number);
  std::vector<std::string> backtrace;
  const Site* origin = nullptr;
  for (std::size_t frame = 0; frame != call.stack.size() && call.stack[frame] != 0; ++frame) {
    const Site& site = site_at(call.stack[frame]);
    const bool is_origin = origin == nullptr && site.caller;
    if (site.is_exempt || (is_origin && is_allowed(name, site))) {
      // A frame can excuse only the calls that have it.
      if (frame >= call.common_frames) return describe(too_many_call_sites);
      return std::nullopt;
    }
    if (is_origin) origin = &site;
    backtrace.append_range(site.lines);
    if (site.is_host || site.enters_hosted) break;
  }
  ForbiddenCall found = describe(explain_call(call));
  found.backtrace = std::move(backtrace);
  if (origin != nullptr && origin->object.contains(".so")) {
    const std::string file = origin->object.substr(origin->object.rfind('/') + 1);
    found.exemption =
        fmt::format(R"(lockstep::allow_call("{}", "{}", "REASON"))", name, file.substr(0, file.find(".so")));
  }
  return found;
}

bool CallChecker::is_allowed(const std::string& call, const Site& site) const {
  return std::ranges::any_of(type_->exemptions, [&](const Exemption& each) {
    return each.call == call && site.caller &&
           lint::selects(each.code, site.caller->function, site.caller->file, site.object);
  });
}

ForbiddenCall CallChecker::describe(std::string what) const {
  return {detail::actor_name(type_->name, actor_),
          handler_ != nullptr ? handler_->message_name : "",
          handler_ != nullptr && handler_->is_query() ? std::nullopt : std::optional(seq_),
          std::move(what),
          {}};
}

const CallChecker::Site& CallChecker::site_at(std::uintptr_t address) {
  const auto [entry, is_new] = sites_.try_emplace(address);
  Site& site = entry->second;
  if (!is_new) return site;
  if (!symbolizer_) symbolizer_.emplace();
  const std::string object = symbolizer_->object_position(address);
  site.object = object;
  site.is_exempt = is_allocator_library(object);
  for (const SourceFrame& frame : symbolizer_->frames(address)) {
    // Without debug information, ActorHost may have been inlined into Executor and have no frame.
    site.is_host = names_host_function(frame.function) || frame.function.contains("lockstep::Executor::") ||
                   frame.function.contains("lockstep::QueryServer::");
    if (site.is_host) break;
    const std::string name = qualified_name(frame.function);
    site.is_exempt = site.is_exempt || is_exempt_function(name);
    site.enters_hosted |= lint::matches(name, "*lockstep::detail::@(@(construct|save|destroy)_hosted|repeat_change)");
    if (!site.caller && !is_runtime_function(name, object)) site.caller = SourceFrame{name, frame.file};
    // Hide lockstep's internal frames, unless there is no debug information. In that case, the handler may have been
    // inlined into such a frame and have no frame of its own.
    if (frame.file.empty()) {
      site.lines.push_back(fmt::format("{} in {}", frame.function, object));
    } else if (!name.starts_with("lockstep::detail::")) {
      site.lines.push_back(frame.text());
    }
  }
  return site;
}

}  // namespace lockstep
