// SPDX-License-Identifier: Apache-2.0
#include "replay/lint/disassembly.hpp"

#include <fmt/format.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <cstdio>
#include <cstdlib>

#include "base/system_error.hpp"
#include "replay/lint/rules.hpp"

namespace lockstep::lint {
namespace {

/// Parses the signed hexadecimal number at the start of `text`, or returns 0 if there is none. `text` must point into a
/// null-terminated string.
std::uint64_t leading_hex(std::string_view text) {
  return text.empty() ? 0 : std::strtoull(text.data(), nullptr, 16);
}

std::string_view take_word(std::string_view& text) {
  while (text.starts_with(' ')) text.remove_prefix(1);
  const std::string_view word = text.substr(0, text.find(' '));
  text.remove_prefix(word.size());
  return word;
}

/// Returns the constant in a memory operand, such as -0x10 in `%eax,-0x10(%rbx)`, or 0.
std::uint64_t displacement_of(std::string_view operands) {
  const std::size_t at = operands.rfind("0x");
  if (at == std::string_view::npos || operands.substr(0, at).ends_with('$')) return 0;
  return leading_hex(operands.substr(operands.substr(0, at).ends_with('-') ? at - 1 : at));
}

/// Finds the thread-local variable that an instruction uses. An access can span several instructions, so the tracker
/// remembers which registers hold the thread pointer or a variable's offset.
class ThreadLocalTracker {
 public:
  /// Call for each instruction in order. If the instruction uses a thread-local variable, returns that variable's
  /// offset from the thread pointer. Otherwise returns 0.
  std::uint64_t step(std::string_view mnemonic, std::string_view operands) {
    const bool loads_pointer = mnemonic == "mov" && operands.starts_with("%fs:0x0,");
    const bool has_offset = operands.starts_with("$0xffffffff");
    const std::uint64_t immediate = has_offset ? leading_hex(operands.substr(1)) : 0;
    bool uses_pointer = operands.contains("%fs:");
    if (!uses_pointer && !has_offset && registers_.empty()) return 0;
    std::uint64_t offset = displacement_of(operands) + (mnemonic == "add" ? immediate : 0);
    const std::size_t open = std::min(operands.find('('), operands.size());
    const std::string_view terms =
        mnemonic == "add" && open == operands.size() ? operands : operands.substr(open, operands.find(')') - open);
    for (const auto& [name, value] : registers_) {
      if (!terms.contains(name)) continue;
      offset += value;
      uses_pointer |= value == 0;
    }
    const std::string destination(operands.substr(operands.rfind(',') + 1));
    registers_.erase(destination);
    if (mnemonic == "call") registers_.erase("%rax");
    if (destination.starts_with("%r") && (loads_pointer || (mnemonic == "mov" && has_offset)))
      registers_[destination] = immediate;
    return uses_pointer && static_cast<std::int64_t>(offset) < 0 ? offset : 0;
  }

 private:
  // Maps a register to the thread-local offset that it holds, or to 0 if it holds the thread pointer.
  std::map<std::string, std::uint64_t> registers_;
};

class ListingParser {
 public:
  ListingParser(const Executable& program, Instructions& kept) : program_(program), kept_(kept) {}

  /// Parses a line such as `  4f2a:\tlea    0x1b0(%rip),%rax        # 50e1 <name>`.
  void parse(std::string_view line) {
    const std::size_t tab = line.find('\t');
    if (tab == std::string_view::npos) {
      thread_locals_ = {};
      function_ = extent_at(program_.symbols, leading_hex(line) + program_.bias);
      return;
    }
    std::string_view rest = line.substr(tab + 1);
    std::string_view mnemonic = take_word(rest);
    while (is_prefix(mnemonic)) mnemonic = take_word(rest);
    const std::string_view operands = take_word(rest);
    std::uintptr_t target = thread_locals_.step(mnemonic, operands);
    if (target == 0) target = target_of(operands, rest);
    if (is_local(mnemonic, target)) target = 0;
    follows_call_ = mnemonic == "call";
    // An indirect jump shortly after a load from a jump table is a switch statement, not a tail call. Count the
    // instructions since the last one that looks like such a load.
    since_table_load_ =
        mnemonic == "movslq" || mnemonic == "cltq" || operands.contains("(,") ? 0 : since_table_load_ + 1;
    const bool is_indirect = operands.starts_with('*') && target == 0 && (mnemonic == "call" || since_table_load_ > 8);
    if (target != 0 || is_indirect || instruction_rule(mnemonic) != nullptr)
      kept_.emplace_hint(kept_.end(), leading_hex(line) + program_.bias,
                         Instruction{std::string(mnemonic), target, is_indirect});
  }

 private:
  static bool is_prefix(std::string_view word) {
    return word == "lock" || word == "notrack" || word == "bnd" || word == "addr32" || word == "data16" ||
           word == "cs" || word == "fs" || word.starts_with("rex");
  }

  /// Returns true if `target` is inside the current function. A jump to just past its end can also count, because clang
  /// emits such jumps after a call that never returns.
  [[nodiscard]] bool is_local(std::string_view mnemonic, std::uintptr_t target) const {
    if (function_ == nullptr) return false;
    if (target - function_->begin != function_->bytes) return target - function_->begin < function_->bytes;
    return mnemonic.starts_with('j') && (follows_call_ || !program_.symbols.contains(target));
  }

  [[nodiscard]] std::uintptr_t target_of(std::string_view operands, std::string_view comment) const {
    const std::string_view first = take_word(comment);
    if (first == "#") return leading_hex(comment) + program_.bias;
    if (first.starts_with('<')) return leading_hex(operands) + program_.bias;
    if (program_.bias != 0) return 0;
    // In position-dependent code, an address looks like any other constant. Treat a constant as an address if it points
    // into a section of the executable.
    if (extent_at(program_.sections, displacement_of(operands)) != nullptr) return displacement_of(operands);
    const std::uint64_t number = operands.starts_with('$') ? leading_hex(operands.substr(1)) : 0;
    const Extent* const section = extent_at(program_.sections, number);
    return section != nullptr && (section->kind != SectionKind::code || program_.symbols.contains(number)) ? number : 0;
  }

  const Executable& program_;
  Instructions& kept_;
  const Extent* function_ = nullptr;
  bool follows_call_ = false;
  ThreadLocalTracker thread_locals_;
  std::uint64_t since_table_load_ = 0;  // In instructions.
};

}  // namespace

Result<Instructions> disassemble(const Executable& program) {
  const std::string command = fmt::format("LC_ALL=C objdump --disassemble --no-show-raw-insn /proc/{}/exe", getpid());
  std::FILE* const listing = popen(command.c_str(), "re");
  if (listing == nullptr) return system_failure("run", "objdump", errno);
  Instructions kept;
  ListingParser parser(program, kept);
  char* line = nullptr;
  std::size_t capacity = 0;
  for (ssize_t bytes = 0; (bytes = getline(&line, &capacity, listing)) > 0;)
    parser.parse({line, static_cast<std::size_t>(bytes - 1)});
  std::free(line);
  if (pclose(listing) != 0 || kept.empty())
    return fail(ErrorCode::incomplete,
                "cannot disassemble this program with objdump; install GNU binutils (apt install binutils)");
  return kept;
}

}  // namespace lockstep::lint
