// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/symbolizer.hpp"

#include <cxxabi.h>
#include <dwarf.h>
#include <elfutils/libdwfl.h>
#include <fmt/format.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cstdlib>
#include <filesystem>
#include <map>
#include <unordered_map>

namespace lockstep {
namespace {

std::uint32_t number_attribute(Dwarf_Die& entry, unsigned name) {
  Dwarf_Attribute attribute;
  Dwarf_Word value = 0;
  dwarf_formudata(dwarf_attr(&entry, name, &attribute), &value);
  return static_cast<std::uint32_t>(value);
}

const char* text_attribute(Dwarf_Die& entry, unsigned name) {
  Dwarf_Attribute attribute;
  return dwarf_formstring(dwarf_attr_integrate(&entry, name, &attribute));
}

/// Indexes the functions of one compilation unit by address. dwarf_getscopes() would scan the unit for each address.
class UnitIndex {
 public:
  explicit UnitIndex(const Dwarf_Die& unit) : unit_(unit) { add_children(unit_); }

  [[nodiscard]] bool contains(Dwarf_Addr address) const { return function_at(address).addr != nullptr; }

  std::vector<SourceFrame> frames(Dwarf_Addr address) {
    std::vector<SourceFrame> found;
    SourceFrame position = line_at(address);
    for (Dwarf_Die scope = function_at(address);; scope = parents_.at(scope.addr)) {
      const int tag = dwarf_tag(&scope);
      if (tag != DW_TAG_subprogram && tag != DW_TAG_inlined_subroutine) continue;
      position.function = name_of(scope);
      found.push_back(std::move(position));
      if (tag == DW_TAG_subprogram) return found;
      position = call_position(scope);
    }
  }

 private:
  void add_children(Dwarf_Die parent) {
    Dwarf_Die child;
    for (int end = dwarf_child(&parent, &child); end == 0; end = dwarf_siblingof(&child, &child)) {
      const int tag = dwarf_tag(&child);
      if (tag == DW_TAG_subprogram || tag == DW_TAG_inlined_subroutine) {
        add_ranges(child);
      } else if (dwarf_haschildren(&child) != 1) {
        continue;
      }
      parents_.emplace(child.addr, parent);
      add_children(child);
    }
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

  /// Builds the name from the enclosing scopes if there is no symbol name, which g++ omits for internal linkage.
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

  /// Returns the position of the call that the compiler replaced with `inlined`.
  SourceFrame call_position(Dwarf_Die& inlined) {
    Dwarf_Files* files = nullptr;
    dwarf_getsrcfiles(&unit_, &files, nullptr);
    return {.file = path_of(dwarf_filesrc(files, number_attribute(inlined, DW_AT_call_file), nullptr, nullptr)),
            .line = number_attribute(inlined, DW_AT_call_line),
            .column = number_attribute(inlined, DW_AT_call_column)};
  }

  Dwarf_Die unit_;
  std::map<Dwarf_Addr, Dwarf_Die> innermost_;  // The function from each address up to the next; zero in a gap.
  std::unordered_map<const void*, Dwarf_Die> parents_;
  std::unordered_map<const void*, std::string> names_;
  std::unordered_map<const void*, std::string> paths_;
};

// Separate debug files are not used, because searching for them can involve the network.
constexpr Dwfl_Callbacks process_callbacks{
    .find_elf = dwfl_linux_proc_find_elf,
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

bool SourceFrame::is_library() const {
  static constexpr std::array prefixes{"std::", "__", "fmt::", "flatbuffers::", "lockstep::"};
  const std::string name = qualified_name(function);
  return file.starts_with("/usr/include/") || file.starts_with("/usr/lib/") ||
         std::ranges::any_of(prefixes, [&](const char* prefix) { return name.starts_with(prefix); });
}

std::string SourceFrame::text() const {
  return file.empty() ? function : fmt::format("{} at {}:{}", function, file, line);
}

struct Symbolizer::Index {
  std::unique_ptr<Dwfl, void (*)(Dwfl*)> session{dwfl_begin(&process_callbacks), dwfl_end};
  std::map<Dwfl_Module*, std::map<const void*, UnitIndex>> units;
};

Symbolizer::Symbolizer() : index_(std::make_unique<Index>()) {
  if (index_->session == nullptr) return;
  dwfl_linux_proc_report(index_->session.get(), getpid());
  dwfl_report_end(index_->session.get(), nullptr, nullptr);
}

Symbolizer::~Symbolizer() = default;

std::vector<SourceFrame> Symbolizer::frames(std::uintptr_t address) {
  Dwfl_Module* const object = dwfl_addrmodule(index_->session.get(), address);
  if (object == nullptr) return {{"??"}};
  Dwarf_Addr bias = 0;
  Dwarf_Die* unit = dwfl_module_nextcu(object, nullptr, &bias);
  auto& indexed = index_->units[object];
  for (auto& [key, functions] : indexed) {
    if (functions.contains(address - bias)) return functions.frames(address - bias);
  }
  // Search all compilation units, because clang does not emit the address index that libdw would use.
  for (; unit != nullptr; unit = dwfl_module_nextcu(object, unit, &bias)) {
    if (indexed.contains(unit->addr) || dwarf_haspc(unit, address - bias) != 1) continue;
    UnitIndex& functions = indexed.try_emplace(unit->addr, *unit).first->second;
    if (functions.contains(address - bias)) return functions.frames(address - bias);
  }
  return {{demangled(dwfl_module_addrname(object, address))}};
}

std::string Symbolizer::object_position(std::uintptr_t address) const {
  Dwarf_Addr start = 0;
  const char* const file = dwfl_module_info(dwfl_addrmodule(index_->session.get(), address), nullptr, &start, nullptr,
                                            nullptr, nullptr, nullptr, nullptr);
  return fmt::format("{}+{:#x}", file != nullptr ? file : "??", address - start);
}

}  // namespace lockstep
