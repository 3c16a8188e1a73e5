<!-- SPDX-License-Identifier: Apache-2.0 -->
<!-- Unlike Doxygen's default layout, this one links to the manual and starts each page with its description. -->
<doxygenlayout version="1.0">
  <navindex>
    <tab type="mainpage" title="Overview"/>
    <tab type="classlist" title="Classes"/>
    <tab type="filelist" title="Headers"/>
    <tab type="user" title="Manual" url="../index.html"/>
  </navindex>
  <class>
    <includes/>
    <detaileddescription title="Description"/>
    <memberdecl>
      <publicmethods/><publicstaticmethods/><publicattributes/><publicstaticattributes/>
      <publictypes/><nestedclasses/><friends/>
    </memberdecl>
    <memberdef><constructors/><functions/><variables/><typedefs/><enums/><related/></memberdef>
    <usedfiles/>
  </class>
  <file>
    <detaileddescription title="Description"/>
    <memberdecl><classes/><concepts/><functions/><typedefs/><enums/><variables/><defines/></memberdecl>
    <memberdef><functions/><typedefs/><enums/><variables/><defines/></memberdef>
  </file>
</doxygenlayout>
