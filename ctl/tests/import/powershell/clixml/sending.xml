<Objs Version="1.1.0.1" xmlns="http://schemas.microsoft.com/powershell/2004/04">
  <Obj RefId="0">
    <TN RefId="0">
      <T>Deserialized.Microsoft.Exchange.Data.SmtpSendConnectorConfig</T>
      <T>Deserialized.System.Object</T>
    </TN>
    <ToString>Microsoft.Exchange.Data.SmtpSendConnectorConfig</ToString>
    <Props>
      <Obj N="AddressSpaces" RefId="1">
        <TN RefId="1">
          <T>Deserialized.Microsoft.Exchange.Data.MultiValuedProperty`1[[Microsoft.Exchange.Data.AddressSpace, v5csf35u.yns, Version=0.0.0.0, Culture=neutral, PublicKeyToken=null]]</T>
          <T>Deserialized.System.Collections.Generic.List`1[[Microsoft.Exchange.Data.AddressSpace, v5csf35u.yns, Version=0.0.0.0, Culture=neutral, PublicKeyToken=null]]</T>
          <T>Deserialized.System.Object</T>
        </TN>
        <LST>
          <Obj RefId="2">
            <TN RefId="2">
              <T>Deserialized.Microsoft.Exchange.Data.AddressSpace</T>
              <T>Deserialized.System.Object</T>
            </TN>
            <ToString>SMTP:*;1</ToString>
            <Props>
              <S N="Type">SMTP</S>
              <S N="Address">*</S>
              <I32 N="Cost">1</I32>
              <S N="Domain">*</S>
              <B N="IncludeSubDomains">true</B>
            </Props>
          </Obj>
        </LST>
      </Obj>
      <B N="Enabled">true</B>
      <Obj N="MaxMessageSize" RefId="3">
        <TN RefId="3">
          <T>Deserialized.Microsoft.Exchange.Data.Unlimited`1[[Microsoft.Exchange.Data.ByteQuantifiedSize, v5csf35u.yns, Version=0.0.0.0, Culture=neutral, PublicKeyToken=null]]</T>
          <T>Deserialized.System.ValueType</T>
          <T>Deserialized.System.Object</T>
        </TN>
        <ToString>Unlimited</ToString>
        <Props>
          <B N="IsUnlimited">true</B>
        </Props>
      </Obj>
      <S N="Name">Internet</S>
      <I32 N="Port">25</I32>
      <B N="RequireTLS">false</B>
      <Obj N="SmartHosts" RefId="4">
        <TN RefId="4">
          <T>Deserialized.Microsoft.Exchange.Data.MultiValuedProperty`1[[Microsoft.Exchange.Data.SmartHost, v5csf35u.yns, Version=0.0.0.0, Culture=neutral, PublicKeyToken=null]]</T>
          <T>Deserialized.System.Collections.Generic.List`1[[Microsoft.Exchange.Data.SmartHost, v5csf35u.yns, Version=0.0.0.0, Culture=neutral, PublicKeyToken=null]]</T>
          <T>Deserialized.System.Object</T>
        </TN>
        <LST />
      </Obj>
      <Obj N="SourceIPAddress" RefId="5">
        <TN RefId="5">
          <T>System.Net.IPAddress</T>
          <T>System.Object</T>
        </TN>
        <ToString>0.0.0.0</ToString>
        <Props>
          <S N="AddressFamily">InterNetwork</S>
          <B N="IsIPv6Multicast">false</B>
          <B N="IsIPv6LinkLocal">false</B>
          <B N="IsIPv6SiteLocal">false</B>
          <B N="IsIPv6Teredo">false</B>
          <B N="IsIPv6UniqueLocal">false</B>
          <B N="IsIPv4MappedToIPv6">false</B>
          <I64 N="Address">0</I64>
        </Props>
        <MS>
          <S N="IPAddressToString">0.0.0.0</S>
        </MS>
      </Obj>
      <Nil N="TlsAuthLevel" />
      <Nil N="TlsDomain" />
    </Props>
  </Obj>
  <Obj RefId="6">
    <TNRef RefId="0" />
    <ToString>Microsoft.Exchange.Data.SmtpSendConnectorConfig</ToString>
    <Props>
      <Obj N="AddressSpaces" RefId="7">
        <TNRef RefId="1" />
        <LST>
          <Obj RefId="8">
            <TNRef RefId="2" />
            <ToString>SMTP:*.partner.example;10</ToString>
            <Props>
              <S N="Type">SMTP</S>
              <S N="Address">*.partner.example</S>
              <I32 N="Cost">10</I32>
              <S N="Domain">partner.example</S>
              <B N="IncludeSubDomains">true</B>
            </Props>
          </Obj>
          <Obj RefId="9">
            <TNRef RefId="2" />
            <ToString>SMTP:supplier.example;10</ToString>
            <Props>
              <S N="Type">SMTP</S>
              <S N="Address">supplier.example</S>
              <I32 N="Cost">10</I32>
              <S N="Domain">supplier.example</S>
              <B N="IncludeSubDomains">false</B>
            </Props>
          </Obj>
        </LST>
      </Obj>
      <B N="Enabled">true</B>
      <Obj N="MaxMessageSize" RefId="10">
        <TNRef RefId="3" />
        <ToString>35 MB (36,700,160 bytes)</ToString>
        <Props>
          <B N="IsUnlimited">false</B>
          <S N="Value">35 MB (36,700,160 bytes)</S>
        </Props>
      </Obj>
      <S N="Name">Partners</S>
      <I32 N="Port">2525</I32>
      <B N="RequireTLS">true</B>
      <Obj N="SmartHosts" RefId="11">
        <TNRef RefId="4" />
        <LST>
          <Obj RefId="12">
            <TN RefId="6">
              <T>Deserialized.Microsoft.Exchange.Data.SmartHost</T>
              <T>Deserialized.System.Object</T>
            </TN>
            <ToString>gate.partner.example</ToString>
            <Props>
              <B N="IsIPAddress">false</B>
              <Nil N="Address" />
              <S N="Domain">gate.partner.example</S>
            </Props>
          </Obj>
          <Obj RefId="13">
            <TNRef RefId="6" />
            <ToString>[10.9.0.5]</ToString>
            <Props>
              <B N="IsIPAddress">true</B>
              <Obj N="Address" RefId="14">
                <TNRef RefId="5" />
                <ToString>10.9.0.5</ToString>
                <Props>
                  <S N="AddressFamily">InterNetwork</S>
                  <B N="IsIPv6Multicast">false</B>
                  <B N="IsIPv6LinkLocal">false</B>
                  <B N="IsIPv6SiteLocal">false</B>
                  <B N="IsIPv6Teredo">false</B>
                  <B N="IsIPv6UniqueLocal">false</B>
                  <B N="IsIPv4MappedToIPv6">false</B>
                  <I64 N="Address">83888394</I64>
                </Props>
                <MS>
                  <S N="IPAddressToString">10.9.0.5</S>
                </MS>
              </Obj>
              <Nil N="Domain" />
            </Props>
          </Obj>
        </LST>
      </Obj>
      <Obj N="SourceIPAddress" RefId="15">
        <TNRef RefId="5" />
        <ToString>0.0.0.0</ToString>
        <Props>
          <S N="AddressFamily">InterNetwork</S>
          <B N="IsIPv6Multicast">false</B>
          <B N="IsIPv6LinkLocal">false</B>
          <B N="IsIPv6SiteLocal">false</B>
          <B N="IsIPv6Teredo">false</B>
          <B N="IsIPv6UniqueLocal">false</B>
          <B N="IsIPv4MappedToIPv6">false</B>
          <I64 N="Address">0</I64>
        </Props>
        <MS>
          <S N="IPAddressToString">0.0.0.0</S>
        </MS>
      </Obj>
      <Obj N="TlsAuthLevel" RefId="16">
        <TN RefId="7">
          <T>Deserialized.Microsoft.Exchange.Data.TlsAuthLevel</T>
          <T>Deserialized.System.Enum</T>
          <T>Deserialized.System.ValueType</T>
          <T>Deserialized.System.Object</T>
        </TN>
        <ToString>DomainValidation</ToString>
        <I32>3</I32>
      </Obj>
      <Obj N="TlsDomain" RefId="17">
        <TN RefId="8">
          <T>Deserialized.Microsoft.Exchange.Data.SmtpDomainWithSubdomains</T>
          <T>Deserialized.System.Object</T>
        </TN>
        <ToString>mx.partner.example</ToString>
        <Props>
          <S N="Address">mx.partner.example</S>
          <B N="IncludeSubDomains">false</B>
          <S N="Domain">mx.partner.example</S>
          <S N="SmtpDomain">mx.partner.example</S>
          <B N="IsStar">false</B>
        </Props>
      </Obj>
    </Props>
  </Obj>
</Objs>