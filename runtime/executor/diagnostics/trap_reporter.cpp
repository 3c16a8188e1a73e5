// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/diagnostics/trap_reporter.hpp"

#include <algorithm>
#include <cerrno>
#include <chrono>
#include <exception>
#include <new>

#include "base/log.hpp"
#include "base/text.hpp"
#include "lockstep/detail/assert.hpp"
#include "lockstep/detail/flat_view.hpp"
#include "runtime/crash/crash_handler.hpp"

namespace lockstep {
namespace {

/// Returns at most max_what_bytes of `what`, without splitting a UTF-8 sequence.
std::string_view bounded_what(const char* what) {
  const std::string_view text = what != nullptr ? what : "";
  std::size_t size = std::min(text.size(), TrapReport::max_what_bytes);
  while (size != 0 && size < text.size() && (static_cast<unsigned char>(text[size]) & 0xC0U) == 0x80U) --size;
  return text.substr(0, size);
}

struct LimitRemedy {
  std::string_view limit;   ///< Name of the exceeded limit, as it appears in TrapError::what.
  std::string_view action;  ///< Advice that is appended to the trap's log line, after a semicolon.
  bool is_genesis_key = true;
};

constexpr LimitRemedy limit_remedies[] = {
    {"handler_effects", "spread the work over several messages"},
    {"handler_effect_bytes", "spread the output over several handlers"},
    {"handler_write_bytes", "spread the writes over several messages with sweep()"},
    {"message_bytes", "split the message"},
    {"cascade_bytes", "check for actors that send to each other without end"},
    {"shard_memory_bytes", "stop unused actors"},
    {"arena_bytes", "erase unused state, or declare a larger arena_bytes in the actor", false},
    {"temporary containers of a query", "query less data at a time, or declare a larger arena_bytes", false},
    {"answer_bytes", "send a smaller answer, or raise the third argument of the caller's Call", false},
    {"bytes in one container block", "split the container", false},
    {"bytes in a saved form", "declare a larger arena_bytes in the actor, at least eight times that size", false},
    {"timers per actor", "spread the timers and calls over several actors", false},
};

void add_remedy(LogLine& line, std::string_view limit) {
  const auto* const remedy = std::ranges::find(limit_remedies, limit, &LimitRemedy::limit);
  if (remedy == std::end(limit_remedies)) return;
  line.add("; {}", remedy->action);
  if (remedy->is_genesis_key) line.add(", or raise [genesis] {} in an upgrade", limit);
}

void add_cascade_cause(LogLine& line, const TrapReport& report) {
  if (report.has_client) {
    line.add("; the request at seq {} of principal {} started the cascade", report.seq, report.principal);
  } else {
    line.add("; a timer or an upgrade started the cascade");
  }
  if (report.sender_actor != nullptr)
    line.add(", and {}/{} sent this message", report.sender_actor, detail::PrintedKey(report.sender_address).view());
  line.add("; its remaining messages are dropped, and its calls fail");
}

}  // namespace

LogLine trap_line(const TrapReport& report) {
  LogLine line(report.seq, report.actor, report.address);
  const bool is_outcome = !report.outcome_handler.empty();
  line.add("trap {} in ", trap_name(report.kind));
  if (report.transaction_actor != nullptr)
    line.add("{}, in the transaction of {}/{} ", report.message, report.transaction_actor,
             detail::PrintedKey(report.transaction_address).view());
  if (is_outcome) line.add("{}() for ", report.outcome_handler);
  line.add("{}: {}", report.transaction_actor != nullptr ? report.transaction_message : report.message,
           trap_text(report.kind));
  if (!report.what.empty()) line.add(": {}", report.what);
  if (report.limit != 0) line.add(" (limit {})", report.limit);
  if (report.kind == TrapKind::message_flood) add_cascade_cause(line, report);
  if (report.kind != TrapKind::exception) add_remedy(line, report.what);
  if (report.kind == TrapKind::null_pointer && !report.what.empty())
    line.add("; check for null, or declare the field as required");
  const bool is_retried = report.kind != TrapKind::skipped && report.kind != TrapKind::message_flood;
  if (is_outcome)
    line.add("; the call is stuck, and this handler {}",
             is_retried ? "will be retried until it succeeds" : "will not be retried");
  return line;
}

TrapReporter::TrapReporter(const Application& application) : application_(application) {
  report_.what.reserve(TrapReport::max_what_bytes);
}

void TrapReporter::note_exception(Code code) {
  const bool is_first_trap = detail::pending_trap() == TrapKind::none;
  try {
    throw;
  } catch (const TrapError& error) {
    // Only refuse() may cause a refusal, because it also provides the message.
    detail::note_trap(row_of(error.kind) != 0 && error.kind != TrapKind::refused ? error.kind : TrapKind::misuse,
                      error.what, error.limit);
  } catch (const std::bad_array_new_length& error) {  // An ordinary trap: all replicas throw it, unlike bad_alloc.
    note_text(error.what());
  } catch (const std::bad_alloc& error) {
    if (code == Code::handler && active_crash_context != nullptr) active_crash_context->cause = "out of memory";
    LOCKSTEP_ASSERT(code == Code::query, "the host ran out of memory in a handler; give the node more memory");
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
  if (is_first_trap) detail::first_trap.stack_number = adopt_throw_stack();
}

void TrapReporter::note_text(const char* what) {
  if (detail::pending_trap() != TrapKind::none) return;
  const auto end = std::ranges::copy(bounded_what(what), exception_text_.begin()).out;
  *end = '\0';
  blank_controls({exception_text_.begin(), end});  // The text may quote a client, and many tools print it.
  detail::note_trap(TrapKind::exception, exception_text_.data());
}

/// Adds the likely cause of a null dereference to the report.
void TrapReporter::name_absent_fields(const Source& source) {
  const fbs::Object* const type = application_.message_types().find(source.message_type);
  if (type == nullptr || type->type.kind != fbs::Kind::table || source.payload.empty()) return;
  const fbs::TableView table(fbs::follow(source.payload.data()));
  for (std::size_t id = 0; id != type->fields.size(); ++id) {
    const fbs::Field& field = type->fields[id];
    const bool is_pointer = field.is_vector || field.type.kind >= fbs::Kind::structure;
    const std::string_view separator = report_.what.empty() ? "the message has no " : ", ";
    if (is_pointer && !field.deprecated && table.field(id) == nullptr &&
        report_.what.size() + separator.size() + field.name.size() <= TrapReport::max_what_bytes)
      report_.what.append(separator).append(field.name);
  }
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
  report_.address = source.actor;
  report_.message = application_.message_name(source.message_type);
  report_.what = bounded_what(error.what);
  if (kind == TrapKind::null_pointer) name_absent_fields(source);
  report_.outcome_handler = source.outcome_handler;
  report_.limit = error.limit;
  report_.stack = stack_of(error);
  report_.batch = source.invocation.batch;
  report_.shard = source.invocation.shard;
  report_.ordinal = source.invocation.ordinal;
  report_.has_client = source.has_client;
  const ActorType* const sender = application_.actor(source.sender.type);
  report_.principal = source.principal;
  report_.sender_actor = sender != nullptr ? sender->name : nullptr;
  report_.sender_address = source.sender;
  report_.transaction_actor = nullptr;
  if (const Source* const first = source.transaction) {
    report_.transaction_actor = application_.actor(first->actor.type)->name;
    report_.transaction_address = first->actor;
    report_.transaction_message = application_.message_name(first->message_type);
  }
  if (sink_ != nullptr) sink_->on_trap(report_);
  if (actor_log != nullptr) actor_log->write(trap_line(report_).text());
}

void TrapReporter::report_failed_save(const Address& actor, std::uint64_t seq) {
  if (sink_ == nullptr) return;

  const TrapError& error = detail::first_trap;
  sink_->on_failed_save({.kind = error.kind,
                         .seq = seq,
                         .actor = application_.actor(actor.type)->name,
                         .address = actor,
                         .message = "the save of a hosted object",
                         .what = std::string(bounded_what(error.what)),
                         .limit = error.limit,
                         .stack = stack_of(error)});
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

namespace {

std::uint64_t site_hash(const TrapReport& report) {
  return (std::uint64_t{name_id(report.actor)} << 32U | name_id(report.message)) + static_cast<unsigned>(report.kind);
}

/// Hashes the call stack, and the text without its digits.
std::uint64_t cause_hash(const TrapReport& report) {
  std::uint64_t hash = 0;
  for (const std::uintptr_t address : report.stack) hash = hash * 131 + address;
  for (const char byte : report.what) {
    if (byte < '0' || byte > '9') hash = hash * 131 + static_cast<unsigned char>(byte);
  }
  return hash;
}

}  // namespace

bool TrapLog::Group::count_if_in_use() {
  // Both acquire operations below pair with the exchange in take_lines(), which resets `traps` to 0.
  std::uint64_t seen = traps.load(std::memory_order_acquire);
  return seen != 0 && traps.compare_exchange_strong(seen, seen + 1, std::memory_order_acquire);
}

void TrapLog::Sink::on_trap(const TrapReport& report) {
  // A message to a nonexistent actor is routine. Only the log can say which participant of a transaction is missing.
  if (report.kind == TrapKind::no_actor && report.transaction_actor == nullptr) return;
  const std::uint64_t site = site_hash(report);
  const std::uint64_t cause = cause_hash(report);
  Group* unused = nullptr;
  std::size_t of_site = 0;
  for (Group& group : groups) {
    if (group.traps.load(std::memory_order_acquire) != 0) {  // Pairs with the exchange in take_lines().
      const bool matches = group.site == site && (group.cause == cause || ++of_site == groups_per_site);
      if (!matches) continue;
      if (group.count_if_in_use()) return;
    }
    if (unused == nullptr) unused = &group;
  }
  if (unused == nullptr) {
    without_group.fetch_add(1, std::memory_order_relaxed);
    return;
  }
  unused->site = site;
  unused->cause = cause;
  unused->line = trap_line(report);
  unused->invocation = {report.batch, report.shard, report.ordinal};
  unused->stack.assign(report.stack);
  unused->has_client = report.has_client;
  unused->traps.store(1, std::memory_order_release);
}

std::string TrapLog::describe(Group& group) {
  std::string text(group.line->text());
  text.pop_back();  // The newline.
  text += source_suffix(sources_.find(group.stack.addresses()));
  if (!group.invocation.is_valid()) return fmt::format("seq {}", text);

  const std::string id = group.invocation.text();
  const std::string line =
      group.has_client ? fmt::format("seq {}", text) : fmt::format("invocation {}{}", id, text.substr(text.find(' ')));
  return fmt::format("{}; to see it, run: {} replay trace {} --data {}", line, shell_word(program_invocation_name), id,
                     shell_word(data_));
}

std::vector<std::string> TrapLog::take_lines(std::int64_t now_ms) {
  std::vector<std::string> lines;
  for (Sink& executor : sinks_) {
    for (Group& group : executor.groups) {
      if (group.traps.load(std::memory_order_acquire) == 0) continue;  // Pairs with the store in on_trap().
      const std::string line = describe(group);
      if (!group.logged_ms) {
        group.logged_ms = now_ms;
        lines.push_back(line);
      }
      if (now_ms - *group.logged_ms < group_lifetime_ms) continue;
      group.logged_ms.reset();
      if (const std::uint64_t more = group.traps.exchange(0, std::memory_order_release) - 1; more != 0)
        lines.push_back(fmt::format("suppressed {} similar to {}", pluralize(more, "trap"), line));
      if (const std::uint64_t other = executor.without_group.exchange(0, std::memory_order_relaxed); other != 0)
        lines.push_back(fmt::format("suppressed {}; see lockstep_traps_total", pluralize(other, "other trap")));
    }
  }
  sources_.release_debug_info();
  return lines;
}

void TrapLog::log_after(std::int64_t elapsed_ms) {
  for (const std::string& line : take_lines(now_ms_ += elapsed_ms)) log_line(LogLevel::warning, "actor", line);
}

void TrapLog::start() {
  static constexpr std::chrono::milliseconds interval(200);
  thread_.emplace("trap-log", interval, [this] { log_after(interval.count()); });
}

TrapLog::~TrapLog() {
  if (!thread_) return;
  thread_.reset();
  log_after(0);
  log_after(group_lifetime_ms);
}

}  // namespace lockstep
