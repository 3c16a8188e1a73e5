// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/trap_reporter.hpp"

#include <algorithm>
#include <exception>
#include <new>

#include "lockstep/detail/assert.hpp"

namespace lockstep {
namespace {

/// Returns at most max_what_bytes of `what`, without splitting a UTF-8 sequence.
std::string_view bounded_what(const char* what) {
  const std::string_view text = what != nullptr ? what : "";
  std::size_t size = std::min(text.size(), TrapReport::max_what_bytes);
  while (size != 0 && size < text.size() && (static_cast<unsigned char>(text[size]) & 0xC0U) == 0x80U) --size;
  return text.substr(0, size);
}

}  // namespace

LogLine trap_line(const TrapReport& report) {
  LogLine line(report.seq, report.actor, report.key);
  line.add("trap {} in {}: {}", trap_name(report.kind), report.message, trap_text(report.kind));
  if (!report.what.empty()) line.add(": {}", report.what);
  if (report.limit != 0) line.add(" (limit {})", report.limit);
  return line;
}

TrapReporter::TrapReporter(const Application& application) : application_(application) {
  report_.what.reserve(TrapReport::max_what_bytes);
}

void TrapReporter::note_exception(Code code) {
  try {
    throw;
  } catch (const TrapError& error) {
    detail::note_trap(row_of(error.kind) != 0 ? error.kind : TrapKind::misuse, error.what, error.limit);
  } catch (const std::bad_array_new_length& error) {  // Unlike its base class, this does not depend on the host.
    note_text(error.what());
  } catch (const std::bad_alloc& error) {
    LOCKSTEP_ASSERT(code == Code::query, "host ran out of memory in a handler");
    note_text(error.what());
  } catch (const std::exception& error) {
    note_text(error.what());
  } catch (const std::string& text) {
    note_text(text.c_str());
  } catch (const char* text) {
    note_text(text);
  } catch (...) {
    note_text("the thrown type does not derive from std::exception");
  }
}

void TrapReporter::note_text(const char* what) {
  *std::ranges::copy(bounded_what(what), exception_text_.begin()).out = '\0';
  detail::note_trap(TrapKind::exception, exception_text_.data());
}

void TrapReporter::report(const Source& source, TrapKind kind, LogSink* actor_log) {
  const TrapError error = detail::pending_trap() == kind ? detail::first_trap : TrapError{kind};
  detail::clear_trap();
  counts_[row_of(kind)].add();
  const ActorType* const type = application_.actor(source.actor.type);
  report_.kind = kind;
  report_.seq = source.seq;
  report_.request = source.request;
  report_.actor = type != nullptr ? type->name : "unknown";
  report_.key = source.actor.key;
  report_.message = application_.message_name(source.message_type);
  report_.what = bounded_what(error.what);
  report_.limit = error.limit;
  if (sink_ != nullptr) sink_->on_trap(report_);
  if (actor_log != nullptr) actor_log->write(trap_line(report_).text());
}

std::uint64_t TrapReporter::total() const {
  std::uint64_t sum = 0;
  for (const Counter& counter : counts_) sum += counter.value();
  return sum;
}

/// Returns the index of `kind` in trap_kinds, or 0 for TrapKind::none and for unknown values.
std::size_t TrapReporter::row_of(TrapKind kind) {
  const auto* const row = std::ranges::find(trap_kinds, kind, &TrapKindInfo::kind);
  return row == std::end(trap_kinds) ? 0 : static_cast<std::size_t>(row - trap_kinds);
}

}  // namespace lockstep
