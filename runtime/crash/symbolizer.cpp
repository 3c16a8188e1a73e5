// SPDX-License-Identifier: Apache-2.0
#include "runtime/crash/symbolizer.hpp"

#include <cxxabi.h>
#include <dwarf.h>
#include <elfutils/libdwfl.h>
#include <fmt/format.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cctype>
#include <charconv>
#include <cstdlib>
#include <filesystem>
#include <map>
#include <unordered_map>
#include <utility>

namespace lockstep {
namespace {

std::uint32_t number_attribute(Dwarf_Die& entry, unsigned name) {
  Dwarf_Attribute attribute;
  Dwarf_Word value = 0;
  dwarf_formudata(dwarf_attr_integrate(&entry, name, &attribute), &value);
  return static_cast<std::uint32_t>(value);
}

const char* text_attribute(Dwarf_Die& entry, unsigned name) {
  Dwarf_Attribute attribute;
  return dwarf_formstring(dwarf_attr_integrate(&entry, name, &attribute));
}

/// Extracts the qualified name from a mangled symbol, up to the first template argument. This is a fallback for symbols
/// that the demangler of libstdc++ rejects, such as some with clang's encoding of constraints.
std::string leading_names(std::string_view symbol) {
  symbol.remove_prefix(std::min(symbol.find_first_not_of("_ZNKL"), symbol.size()));
  std::string name = symbol.starts_with("St") ? "std" : "";
  if (!name.empty()) symbol.remove_prefix(2);
  while (true) {
    std::size_t length = 0;
    symbol = {std::from_chars(symbol.begin(), symbol.end(), length).ptr, symbol.end()};
    if (length == 0 || length > symbol.size()) return name;
    name.append(name.empty() ? "" : "::").append(symbol.substr(0, length));
    symbol.remove_prefix(length);
  }
}

bool has_const_type(Dwarf_Die entry) {
  bool is_const = false;
  Dwarf_Attribute type;
  while (dwarf_formref_die(dwarf_attr_integrate(&entry, DW_AT_type, &type), &entry) != nullptr) {
    const int tag = dwarf_tag(&entry);
    if (tag == DW_TAG_subroutine_type) return true;
    if (tag == DW_TAG_const_type) is_const = true;
    if (tag == DW_TAG_pointer_type && !is_const) return false;
    if (tag == DW_TAG_pointer_type || tag == DW_TAG_reference_type) is_const = false;
  }
  const std::string_view name = dwarf_diename(&entry) != nullptr ? dwarf_diename(&entry) : "";
  const bool is_pointer = name.starts_with("unique_ptr<") || name.starts_with("shared_ptr<");
  return is_const && (!is_pointer || name.contains("_ptr<const "));
}

/// Indexes the functions and static variables of one compilation unit by address. dwarf_getscopes() would scan the unit
/// for each address.
class UnitIndex {
 public:
  explicit UnitIndex(const Dwarf_Die& unit) : unit_(unit) { add_children(unit_); }

  [[nodiscard]] bool contains(Dwarf_Addr address) const { return function_at(address).addr != nullptr; }

  std::vector<SourceFrame> frames(Dwarf_Addr address) {
    std::vector<SourceFrame> found;
    SourceFrame position = line_at(address);
    if (!contains(address)) return {position};
    for (Dwarf_Die scope = function_at(address);; scope = parents_.at(scope.addr)) {
      const int tag = dwarf_tag(&scope);
      if (tag != DW_TAG_subprogram && tag != DW_TAG_inlined_subroutine) continue;
      position.function = name_of(scope);
      position.definition = definition_of(scope);
      found.push_back(std::move(position));
      if (tag == DW_TAG_subprogram) return found;
      position = call_position(scope);
    }
  }

  [[nodiscard]] Dwarf_Addr next_boundary(Dwarf_Addr address) const {
    const auto next = innermost_.upper_bound(address);
    return next == innermost_.end() ? INT64_MAX : next->first;
  }

  std::optional<StaticVariable> variable(Dwarf_Addr address) {
    const auto entry = variables_.find(address);
    if (entry == variables_.end()) return std::nullopt;
    StaticVariable found{definition_of(entry->second), has_const_type(entry->second)};
    for (auto& [start, other] : variables_) {
      const auto [file, line] = definition_of(other);
      if (file == found.definition.file && line > found.definition.line)
        found.next_line = std::min(found.next_line, line);
    }
    return found;
  }

 private:
  void add_children(Dwarf_Die parent) {
    Dwarf_Die child;
    for (int end = dwarf_child(&parent, &child); end == 0; end = dwarf_siblingof(&child, &child)) {
      const int tag = dwarf_tag(&child);
      if (tag == DW_TAG_variable && dwarf_diename(&child) != nullptr) add_variable(child);
      if (tag == DW_TAG_subprogram || tag == DW_TAG_inlined_subroutine) {
        add_ranges(child);
      } else if (dwarf_haschildren(&child) != 1) {
        continue;
      }
      parents_.emplace(child.addr, parent);
      add_children(child);
    }
  }

  void add_variable(Dwarf_Die& entry) {
    Dwarf_Attribute location;
    Dwarf_Op* steps = nullptr;
    std::size_t count = 0;
    if (dwarf_getlocation(dwarf_attr(&entry, DW_AT_location, &location), &steps, &count) != 0 || count == 0) return;
    // With DW_OP_stack_value, the expression gives the variable's value (a pointer) instead of the variable's address.
    if (count > 1 && steps[1].atom == DW_OP_stack_value) return;
    Dwarf_Attribute indexed;
    Dwarf_Addr address = steps->atom == DW_OP_addr ? steps->number : 0;
    if (steps->atom == DW_OP_addrx && dwarf_getlocation_attr(&location, steps, &indexed) == 0)
      dwarf_formaddr(&indexed, &address);
    if (address != 0) variables_.emplace(address, entry);
  }

  void add_ranges(Dwarf_Die& function) {
    Dwarf_Addr base = 0;
    Dwarf_Addr begin = 0;
    Dwarf_Addr end = 0;
    for (std::ptrdiff_t next = 0; (next = dwarf_ranges(&function, next, &base, &begin, &end)) > 0;) {
      if (begin >= end) continue;
      const auto after = innermost_.emplace(end, function_at(end)).first;
      innermost_.erase(innermost_.lower_bound(begin), after);
      innermost_.emplace(begin, function);
    }
  }

  [[nodiscard]] Dwarf_Die function_at(Dwarf_Addr address) const {
    const auto next = innermost_.upper_bound(address);
    return next == innermost_.begin() ? Dwarf_Die{} : std::prev(next)->second;
  }

  /// Returns a function's name. g++ omits the mangled name of a function with internal linkage, so that name is built
  /// from the enclosing scopes.
  const std::string& name_of(Dwarf_Die entry) {
    const char* const symbol = text_attribute(entry, DW_AT_linkage_name);
    const char* const own_name = dwarf_diename(&entry);
    Dwarf_Attribute link;
    while (dwarf_formref_die(dwarf_attr(&entry, DW_AT_abstract_origin, &link), &entry) != nullptr ||
           dwarf_formref_die(dwarf_attr(&entry, DW_AT_specification, &link), &entry) != nullptr) {
    }
    std::string& name = names_[entry.addr];
    if (!name.empty()) return name;
    if (symbol != nullptr) name = demangled(symbol);
    if (symbol != nullptr && !name.starts_with("_Z")) return name;
    const auto parent = parents_.find(entry.addr);
    name = parent == parents_.end() || parent->second.addr == unit_.addr ? "" : name_of(parent->second);
    if (own_name != nullptr) name += fmt::format("{}{}", name.empty() ? "" : "::", own_name);
    return name;
  }

  const std::string& path_of(const char* file) {
    std::string& path = paths_[file];
    if (file == nullptr || !path.empty()) return path;
    const char* const directory = text_attribute(unit_, DW_AT_comp_dir);
    return path = (std::filesystem::path(directory != nullptr ? directory : "") / file).lexically_normal();
  }

  SourceFrame line_at(Dwarf_Addr address) {
    Dwarf_Line* const row = dwarf_getsrc_die(&unit_, address);
    int line = 0;
    int column = 0;
    dwarf_lineno(row, &line);
    dwarf_linecol(row, &column);
    return {.file = path_of(dwarf_linesrc(row, nullptr, nullptr)),
            .line = static_cast<std::uint32_t>(line),
            .column = static_cast<std::uint32_t>(column)};
  }

  const std::string& file_attribute(Dwarf_Die& entry, unsigned name) {
    Dwarf_Attribute attribute;
    Dwarf_Die unit;  // After link-time optimisation, the attribute can be in another compilation unit than `entry`.
    Dwarf_Files* files = nullptr;
    if (dwarf_attr_integrate(&entry, name, &attribute) != nullptr)
      dwarf_getsrcfiles(dwarf_cu_die(attribute.cu, &unit, nullptr, nullptr, nullptr, nullptr, nullptr, nullptr), &files,
                        nullptr);
    return path_of(dwarf_filesrc(files, number_attribute(entry, name), nullptr, nullptr));
  }

  SourceLine definition_of(Dwarf_Die& entry) {
    if (dwarf_hasattr_integrate(&entry, DW_AT_artificial) != 0) return {};
    return {file_attribute(entry, DW_AT_decl_file), number_attribute(entry, DW_AT_decl_line)};
  }

  /// Returns the position of the call that the compiler replaced with `inlined`.
  SourceFrame call_position(Dwarf_Die& inlined) {
    return {.file = file_attribute(inlined, DW_AT_call_file),
            .line = number_attribute(inlined, DW_AT_call_line),
            .column = number_attribute(inlined, DW_AT_call_column)};
  }

  Dwarf_Die unit_;
  // Maps the start of each address range to its innermost function, or to a zeroed entry if the range has none.
  std::map<Dwarf_Addr, Dwarf_Die> innermost_;
  std::map<Dwarf_Addr, Dwarf_Die> variables_;
  std::unordered_map<const void*, Dwarf_Die> parents_;
  std::unordered_map<const void*, std::string> names_;
  std::unordered_map<const void*, std::string> paths_;
};

/// Opens an object file of this process. Opens the executable through /proc, because a build may have replaced it.
int open_object(Dwfl_Module* object, void** data, const char* name, Dwarf_Addr base, char** file, Elf** elf) {
  constexpr const char* executable = "/proc/self/exe";
  std::error_code ignored;
  const bool is_executable = std::filesystem::read_symlink(executable, ignored) == name;
  return dwfl_linux_proc_find_elf(object, data, is_executable ? executable : name, base, file, elf);
}

// Separate debug files are not used, because searching for them can involve the network.
constexpr Dwfl_Callbacks process_callbacks{
    .find_elf = open_object,
    .find_debuginfo = [](Dwfl_Module*, void**, const char*, Dwarf_Addr, const char*, const char*, GElf_Word,
                         char**) { return -1; },
    .section_address = nullptr,
    .debuginfo_path = nullptr};

}  // namespace

std::string demangled(const char* symbol) {
  if (symbol == nullptr) return "??";
  char* const plain = symbol[0] == '_' ? abi::__cxa_demangle(symbol, nullptr, nullptr, nullptr) : nullptr;
  std::string text = plain != nullptr ? plain : symbol;
  std::free(plain);
  return text;
}

std::string qualified_name(std::string_view function) {
  if (function.starts_with("_Z") && !leading_names(function).empty()) return leading_names(function);
  std::string name;
  int depth = 0;
  for (std::size_t i = 0; i < function.size(); ++i) {
    const std::string_view rest = function.substr(i);
    if (depth == 0 && (name == "operator" || name.ends_with(":operator")) && std::isalnum(rest[0]) == 0 &&
        rest[0] != '_')
      return name.append(rest.substr(0, rest.find_first_of(rest[0] == '<' ? "( " : "(<", 1)));
    if (std::string_view("<({[").contains(rest[0])) {
      ++depth;
    } else if (std::string_view(">)}]").contains(rest[0])) {
      depth = std::max(depth - 1, 0);
    } else if (depth == 0 && rest[0] == ' ') {
      if (rest.starts_with(" const")) {
        i += std::string_view("const").size();
      } else if (!rest.starts_with(" [") && !rest.starts_with(" &")) {
        name.clear();  // The text so far was the return type.
      }
    } else if (depth == 0 && rest[0] != '&' && !(rest[0] == ':' && (name.empty() || name.ends_with("::")))) {
      name += rest[0];
    }
  }
  return name;
}

bool names_host_function(std::string_view text) {
  return text.contains("lockstep::ActorHost::") || text.contains("lockstep::HandlerRunner::") ||
         text.contains("lockstep::TransactionRunner::");
}

bool SourceFrame::is_library() const {
  static constexpr std::array prefixes{"std::", "__", "fmt::", "flatbuffers::", "lockstep::"};
  const std::string name = qualified_name(function);
  // The headers of a sysroot are below another directory. Their fortified functions have plain names, such as memcpy.
  return file.contains("/usr/include/") || file.starts_with("/usr/lib/") ||
         std::ranges::any_of(prefixes, [&](const char* prefix) { return name.starts_with(prefix); });
}

bool SourceFrame::is_user_code() const {
  // runtime/crash/ also defines functions of the C library, such as exit().
  static constexpr std::array folders{"/include/c++/", "/include/lockstep/", "/actors/lockstep/", "/runtime/crash/"};
  if (file.empty() || file.ends_with("_generated.h") || file.starts_with("/usr/local/include/")) return false;
  return !is_library() && std::ranges::none_of(folders, [&](const char* folder) { return file.contains(folder); });
}

std::string SourceFrame::text() const {
  return file.empty() ? function : fmt::format("{} at {}:{}", function, file, line);
}

struct Symbolizer::Index {
  std::unique_ptr<Dwfl, void (*)(Dwfl*)> session{dwfl_begin(&process_callbacks), dwfl_end};
  std::map<Dwfl_Module*, std::map<const void*, UnitIndex>> units;

  /// Returns the compilation unit with the code at `address`, or null. Sets `bias` to the load address of the unit's
  /// object file.
  UnitIndex* unit_at(Dwarf_Addr address, Dwarf_Addr& bias) {
    Dwfl_Module* const object = dwfl_addrmodule(session.get(), address);
    Dwarf_Die* unit = dwfl_module_nextcu(object, nullptr, &bias);
    for (auto& [key, indexed] : units[object]) {
      if (indexed.contains(address - bias)) return &indexed;
    }
    // Search all compilation units, because clang does not emit the address index that libdw would use.
    while (unit != nullptr && dwarf_haspc(unit, address - bias) != 1) unit = dwfl_module_nextcu(object, unit, &bias);
    return unit == nullptr ? nullptr : &index_of(object, *unit);
  }
  UnitIndex& index_of(Dwfl_Module* object, const Dwarf_Die& unit) {
    return units[object].try_emplace(unit.addr, unit).first->second;
  }
};

Symbolizer::Symbolizer() : index_(std::make_unique<Index>()) {
  if (index_->session == nullptr) return;
  dwfl_linux_proc_report(index_->session.get(), getpid());
  dwfl_report_end(index_->session.get(), nullptr, nullptr);
}

Symbolizer::~Symbolizer() = default;

std::vector<SourceFrame> Symbolizer::frames(std::uintptr_t address) {
  Dwarf_Addr bias = 0;
  UnitIndex* const unit = index_->unit_at(address, bias);
  std::vector<SourceFrame> found = unit != nullptr ? unit->frames(address - bias) : std::vector<SourceFrame>(1);
  if (found.back().function.empty())
    found.back().function = demangled(dwfl_module_addrname(dwfl_addrmodule(index_->session.get(), address), address));
  return found;
}

std::vector<std::uintptr_t> Symbolizer::inline_boundaries(std::uintptr_t begin, std::uintptr_t end) {
  std::vector<std::uintptr_t> found;
  Dwarf_Addr bias = 0;
  const UnitIndex* const unit = index_->unit_at(begin, bias);
  for (auto at = begin; unit != nullptr && at < end; at = unit->next_boundary(at - bias) + bias) found.push_back(at);
  return found;
}

AddressRanges Symbolizer::ranges_with_debug_info() {
  Dwfl_Module* const executable = dwfl_addrmodule(index_->session.get(), reinterpret_cast<Dwarf_Addr>(&demangled));
  AddressRanges ranges;
  Dwarf_Addr bias = 0;
  for (Dwarf_Die* unit = nullptr; (unit = dwfl_module_nextcu(executable, unit, &bias)) != nullptr;) {
    Dwarf_Addr base = 0;
    Dwarf_Addr begin = 0;
    Dwarf_Addr end = 0;
    for (std::ptrdiff_t next = 0; (next = dwarf_ranges(unit, next, &base, &begin, &end)) > 0;) {
      std::uintptr_t& known_end = ranges[begin + bias];
      known_end = std::max(known_end, end + bias);
    }
  }
  return ranges;
}

std::optional<StaticVariable> Symbolizer::variable(std::uintptr_t address) {
  Dwfl_Module* const executable = dwfl_addrmodule(index_->session.get(), reinterpret_cast<Dwarf_Addr>(&demangled));
  Dwarf_Addr bias = 0;
  for (Dwarf_Die* unit = nullptr; (unit = dwfl_module_nextcu(executable, unit, &bias)) != nullptr;) {
    if (auto found = index_->index_of(executable, *unit).variable(address - bias)) return found;
  }
  return std::nullopt;
}

std::string Symbolizer::object_position(std::uintptr_t address) const {
  Dwarf_Addr start = 0;
  const char* const file = dwfl_module_info(dwfl_addrmodule(index_->session.get(), address), nullptr, &start, nullptr,
                                            nullptr, nullptr, nullptr, nullptr);
  return fmt::format("{}+{:#x}", file != nullptr ? file : "??", address - start);
}

}  // namespace lockstep
